// State that several parts of the page share, and data that is loaded again and again.

import { LOADING, poll } from "./result.js";
import { useEffect, useRef, useState } from "./vendor/preact.js";

/** A value whose readers are rendered again when it changes. */
export function store(value) {
  const readers = new Set();
  return {
    get: () => value,
    /** Takes the next value, or a function of the last one. */
    set(next) {
      const changed = typeof next === "function" ? next(value) : next;
      if (changed === value) return;
      value = changed;
      readers.forEach((reader) => reader(value));
    },
    subscribe(reader) {
      readers.add(reader);
      return () => readers.delete(reader);
    },
  };
}

export function useStore(shared) {
  const [value, setValue] = useState(shared.get());
  useEffect(() => {
    setValue(shared.get());
    return shared.subscribe(setValue);
  }, [shared]);
  return value;
}

/** The times of the old data that the page shows, by the component's result. */
export const oldResults = store(new Map());

/**
 * Calls `load` now, whenever `inputs` change and, unless `seconds` is 0, again and again while the
 * page is visible. Returns a `Result` of result.js, and a function that loads again. While the
 * result is old, the frame says so.
 */
export function useLive(load, inputs, seconds = 0) {
  const [result, setResult] = useState(LOADING);
  const polling = useRef(null);
  useEffect(() => {
    setResult(LOADING);
    polling.current = poll(load, seconds, setResult);
    return polling.current.stop;
  }, inputs);
  useEffect(() => {
    if (result.status !== "old") return undefined;
    oldResults.set((all) => new Map(all).set(polling, result.loadedAt));
    return () => oldResults.set((all) => new Map([...all].filter(([key]) => key !== polling)));
  }, [result.status]);
  return { ...result, reload: () => polling.current?.reload() };
}

/** A signal that is aborted when the component is removed. */
export function useUnmountSignal() {
  const [abort] = useState(() => new AbortController());
  useEffect(() => () => abort.abort(), []);
  return abort.signal;
}

/**
 * Runs a search that yields its result so far after each call. `search(previous, signal)` runs at
 * once, and again for each `more()`. Unlike `useLive`, it never repeats a call by itself.
 */
export function usePages(search, initial) {
  const [data, setData] = useState(initial);
  const [status, setStatus] = useState({ isBusy: true });
  const signal = useUnmountSignal();
  const more = async () => {
    setStatus({ isBusy: true });
    try {
      for await (const result of search(data, signal)) setData(result);
      setStatus({ isBusy: false });
    } catch (error) {
      setStatus({ isBusy: false, error });
    }
  };
  useEffect(() => {
    more();
  }, []);
  return { data, ...status, more };
}
