// Line icons on a grid of 24 by 24.
import { html } from "../preact.js";

const PATHS = {
  overview: "M3 12h4l3-7 4 14 3-7h4",
  keys: "M4 16a4 4 0 1 0 8 0 4 4 0 1 0-8 0M11 13l9-9M16 8l3 3",
  usage: "M4 6h16M4 12h10M4 18h5",
  load: "M5 19a9 9 0 1 1 14 0M12 14l4-5",
  leases: "M3 12a9 9 0 1 0 18 0 9 9 0 1 0-18 0M12 7v5l3 2",
  locks: "M5 11h14v10H5zM8 11V7a4 4 0 0 1 8 0v4",
  users: "M8 8a4 4 0 1 0 8 0 4 4 0 1 0-8 0M4 21c0-4 4-6 8-6s8 2 8 6",
  folder: "M3 5h6l2 3h10v11H3z",
  value: "M6 3h8l4 4v14H6zM9 12h6M9 16h6",
  chevron: "M9 6l6 6-6 6",
  search: "M4 11a7 7 0 1 0 14 0 7 7 0 1 0-14 0M16 16l5 5",
  light: "M8 12a4 4 0 1 0 8 0 4 4 0 1 0-8 0M12 2v2M12 20v2M2 12h2M20 12h2M5 5l1 1M18 18l1 1M5 19l1-1M18 6l1-1",
  dark: "M20 14A8.5 8.5 0 1 1 10 4a7 7 0 0 0 10 10z",
};

export const Icon = ({ name }) => html`
  <svg class="icon icon-${name}" viewBox="0 0 24 24" aria-hidden="true"><path d=${PATHS[name]} /></svg>`;
