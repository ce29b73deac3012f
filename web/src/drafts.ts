// What a user has typed and not yet applied. It may hold passwords, so it ends with the tab.
import { useState } from "preact/hooks";

const REPLACED_MAX = 10;
const OWNER = "owner of the drafts";

/** The draft of the SQL editor. */
export const SQL_DRAFT = "SQL script";

export function recall<T>(name: string): T | undefined {
  try {
    return JSON.parse(sessionStorage.getItem(name) ?? "") as T;
  } catch {
    return undefined;
  }
}

export function remember(name: string, value: unknown): void {
  sessionStorage.removeItem(name);
  try {
    if (value !== undefined) sessionStorage.setItem(name, JSON.stringify(value));
  } catch {
    // The browser's quota is spent, and the value lasts as long as its page.
  }
}

/** Drafts outlast the expiry of a token, but only for a holder of the same name. */
export function claimDrafts(name: string): void {
  if ((recall<string>(OWNER) ?? name) !== name) sessionStorage.clear();
  remember(OWNER, name);
}

/** The text of an input, which outlives its page once it differs from `initial`. */
export function useDraft(name: string, initial = ""): [text: string, change: (text: string) => void] {
  const [text, setText] = useState(() => recall<string>(name) ?? initial);
  const change = (next: string): void => {
    remember(name, next === initial ? undefined : next);
    setText(next);
  };
  return [text, change];
}

/** The texts that others have replaced in an editor, newest first. */
export const replacedTexts = (name: string): string[] => recall<string[]>(`replaced ${name}`) ?? [];

/** Puts another text in the place of a draft, and keeps the draft among the replaced texts. */
export function replaceDraft(name: string, text: string): void {
  const all = new Set([recall<string>(name) ?? "", ...replacedTexts(name)]);
  remember(`replaced ${name}`, [...all].filter((other) => other.trim() && other !== text).slice(0, REPLACED_MAX));
  remember(name, text);
}
