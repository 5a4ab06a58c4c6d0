// Light or dark colours: as the system, or chosen by the user.

import { store, useStore } from "./state.js";

export const THEMES = ["system", "light", "dark"];

const theme = store("system");

export const useTheme = () => useStore(theme);

export function chooseTheme(name) {
  const chosen = THEMES.includes(name) ? name : "system";
  localStorage.setItem("theme", chosen);
  document.documentElement.style.colorScheme = chosen === "system" ? "light dark" : chosen;
  theme.set(chosen);
}

chooseTheme(localStorage.getItem("theme"));
