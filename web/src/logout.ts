// Only the gateway can remove the cookie with the token. So a logout that has not reached it is remembered, and repeated.
import { address, LOGGED_OUT, request } from "./api";

const RETRY_MS = 2000;
/** Gateways below several prefixes of a proxy share the storage. */
const PENDING = `logout from ${address("/").pathname}`;

export const isLogoutPending = (): boolean => localStorage.getItem(PENDING) !== null;

/** A new login replaces the cookie. */
export const dropLogout = (): void => localStorage.removeItem(PENDING);

/** Each tab has its own drafts, so it must hear of a logout in another. */
export function followLogout({ key, newValue }: StorageEvent): void {
  if (key !== PENDING || newValue === null) return;
  sessionStorage.clear();
  dispatchEvent(new Event(LOGGED_OUT));
}

export async function logOut(): Promise<void> {
  localStorage.setItem(PENDING, "");
  sessionStorage.clear();
  while (isLogoutPending()) {
    const isDone = await request("POST", "/api/logout", undefined, AbortSignal.timeout(RETRY_MS)).then(() => true, () => false);
    if (isDone) {
      dropLogout();
      return location.reload();
    }
    dispatchEvent(new Event(LOGGED_OUT));
    await new Promise((resolve) => setTimeout(resolve, RETRY_MS));
  }
}
