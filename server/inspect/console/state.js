// State that several parts of the page share, and data that is loaded again and again.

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

/**
 * Calls `load` now, whenever `inputs` change and, unless `seconds` is 0, again and again while the
 * page is visible. Returns the last data, the error of the last attempt, and a function that loads
 * again.
 */
export function useLive(load, inputs, seconds = 0) {
  const [state, setState] = useState({ data: null, error: null });
  const reload = useRef(() => {});
  useEffect(() => {
    const abort = new AbortController();
    let timer;
    let runs = 0;
    const run = async () => {
      clearTimeout(timer);
      const runId = ++runs;
      const isOver = () => abort.signal.aborted || runId !== runs;
      if (!document.hidden) {
        try {
          const data = await load(abort.signal);
          if (isOver()) return;
          setState({ data, error: null });
        } catch (error) {
          if (isOver()) return;
          setState((old) => ({ data: old.data, error }));
        }
      }
      if (seconds) timer = setTimeout(run, seconds * 1000);
    };
    const resume = () => !document.hidden && run();
    reload.current = run;
    setState({ data: null, error: null });
    run();
    document.addEventListener("visibilitychange", resume);
    return () => {
      abort.abort();
      clearTimeout(timer);
      document.removeEventListener("visibilitychange", resume);
    };
  }, inputs);
  return { ...state, reload: () => reload.current() };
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
