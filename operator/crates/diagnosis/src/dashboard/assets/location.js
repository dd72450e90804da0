// Keeps the current view in the URL's fragment, so that links, reloads and the back button work.

/** Returns the `namespace`, `tab`, `node`, `tap`, and the tap's `path` and `errors` of the current view. Each can be missing. */
export const currentView = () => Object.fromEntries(new URLSearchParams(location.hash.slice(1)));

/** Returns a link to the current view with some changes. */
export function linkTo(changes) {
  const entries = Object.entries({ ...currentView(), ...changes }).filter(([, value]) => value);
  return `#${new URLSearchParams(entries)}`;
}

export const linkToNode = node => linkTo({ node, tap: null, path: null, errors: null });
