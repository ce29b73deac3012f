// Leads to another page after a request.

/** Call it before the request. The function that it returns does nothing if the user has left the page meanwhile. */
export function navigateFromHere(): (hash: string) => void {
  const start = location.hash;
  return (hash) => {
    if (location.hash === start) location.hash = hash;
  };
}
