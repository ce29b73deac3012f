// A code editor that marks problems at their places, and the page around it that both editors share.
import { autocompletion, closeBrackets } from "@codemirror/autocomplete";
import { defaultKeymap, history, historyKeymap } from "@codemirror/commands";
import { bracketMatching, HighlightStyle, syntaxHighlighting } from "@codemirror/language";
import { lintGutter, setDiagnostics, type Diagnostic } from "@codemirror/lint";
import type { Extension, Text } from "@codemirror/state";
import { EditorView, keymap, lineNumbers } from "@codemirror/view";
import { tags } from "@lezer/highlight";
import type { JSX } from "preact";
import { useEffect, useRef, useState } from "preact/hooks";
import { request, type Finding, type Verdict } from "../api";
import { replacedTexts, replaceDraft, useDraft } from "../drafts";
import { finding as told } from "../format";

/** After this pause in typing, the text is checked. */
const CHECK_AFTER_MS = 500;

const colours = HighlightStyle.define([
  { tag: tags.keyword, color: "var(--accent)", fontWeight: "600" },
  { tag: [tags.typeName, tags.propertyName], color: "var(--fourth)" },
  { tag: tags.string, color: "var(--good)" },
  { tag: [tags.number, tags.bool, tags.null], color: "var(--warning)" },
  { tag: tags.comment, color: "var(--muted)" },
]);

const theme = EditorView.theme({
  "&": { height: "100%", fontSize: "13px" },
  "&.cm-focused": { outline: "2px solid var(--accent)", outlineOffset: "-2px" },
  ".cm-scroller": { fontFamily: "var(--mono)", lineHeight: "1.55" },
  ".cm-content": { caretColor: "var(--text)", padding: "10px 0" },
  ".cm-gutters": { background: "var(--card)", color: "var(--muted)", border: "none" },
  ".cm-tooltip": { background: "var(--card)", border: "1px solid var(--border)", borderRadius: "6px", maxWidth: "60ch" },
});

/** Finds the place of a problem in a text. */
export type Locate = (finding: Finding, text: Text) => number | null;

export interface Editing {
  place: { current: HTMLDivElement | null };
  view: EditorView | null;
  text: string;
  /** The name of its draft. */
  draft: string;
  /** The former text stays among the earlier texts. */
  replace(text: string): void;
  /** Of the last check or run. */
  verdict: Verdict | null;
  setVerdict(verdict: Verdict): void;
  locate: Locate;
}

interface Options {
  /** Its name for screen readers, and for the draft that the tab keeps. */
  name: string;
  /** Another name for the draft. */
  draft?: string;
  initial: string;
  language: Extension;
  locate: Locate;
  /** The route that checks the text, and what else it gets. */
  check: [path: string, more: object];
  run(): void;
}

export function useEditor({ name, draft = name, initial, language, locate, check, run }: Options): Editing {
  const [place, latestRun] = [useRef<HTMLDivElement>(null), useRef(run)];
  latestRun.current = run;
  const [view, setView] = useState<EditorView | null>(null);
  const [text, setText] = useDraft(draft, initial);
  const [verdict, setVerdict] = useState<Verdict | null>(null);
  const ran = useRef<Verdict | null>(null);
  useEffect(() => {
    const runs = (): boolean => {
      latestRun.current();
      return true;
    };
    const editor = new EditorView({
      doc: text,
      // In a shadow root CodeMirror needs no inline style, which the content security policy forbids.
      parent: place.current!.attachShadow({ mode: "open" }),
      extensions: [
        [lineNumbers(), lintGutter(), history(), bracketMatching(), closeBrackets(), autocompletion(), language, theme],
        syntaxHighlighting(colours),
        keymap.of([{ key: "Mod-Enter", run: runs }, ...defaultKeymap, ...historyKeymap]),
        EditorView.contentAttributes.of({ "aria-label": name, tabindex: "0" }),
        EditorView.updateListener.of((update) => update.docChanged && setText(update.state.doc.toString())),
      ],
    });
    setView(editor);
    return () => editor.destroy();
  }, []);
  useEffect(() => {
    let isWanted = true;
    ran.current = null;
    const timer = setTimeout(async () => {
      const checked = await request<Verdict>("POST", check[0], { text, ...check[1] }).catch((error: Error) => refused(error));
      // A run finds more than a check, which may answer after it.
      if (isWanted) setVerdict(ran.current?.problems.length ? { ...checked, problems: ran.current.problems } : checked);
    }, CHECK_AFTER_MS);
    return () => {
      isWanted = false;
      clearTimeout(timer);
    };
  }, [text, JSON.stringify(check)]);
  useEffect(() => {
    if (!view || !verdict) return;
    const marks = (findings: Finding[], severity: Diagnostic["severity"]): Diagnostic[] => findings.flatMap((finding) => {
      const from = locate(finding, view.state.doc);
      return from === null ? [] : [{ from, to: view.state.wordAt(from)?.to ?? from, severity, message: told(finding) }];
    });
    view.dispatch(setDiagnostics(view.state, [...marks(verdict.problems, "error"), ...marks(verdict.warnings, "warning")]));
  }, [view, verdict]);
  const replace = (insert: string): void => {
    replaceDraft(draft, insert);
    view?.dispatch({ changes: { from: 0, to: view.state.doc.length, insert } });
  };
  return { place, view, text, draft, replace, verdict, locate, setVerdict: (ofRun) => setVerdict((before) => (ran.current = { ...ofRun, plans: before?.plans ?? [] })) };
}

/** A request that has failed, as a problem of the whole text. */
export function refused({ message: reason }: Error): Verdict {
  return { problems: [{ line: 0, column: 0, operator: "", field: "", reason, nearest: null }], warnings: [], plans: [], names: [], results: [] };
}

function EarlierTexts({ draft, replace }: Pick<Editing, "draft" | "replace">): JSX.Element {
  const texts = replacedTexts(draft);
  return texts.length === 0 ? <></> : (
    <select class="earlier" aria-label="Earlier texts" value="" onChange={(event) => replace(texts[Number(event.currentTarget.value)])}>
      <option value="" disabled>Earlier texts</option>
      {texts.map((text, at) => <option value={at}>{text.trim().split("\n")[0].slice(0, 60)}</option>)}
    </select>
  );
}

export function Editor({ editing: { place, view, draft, replace, verdict, locate } }: { editing: Editing }): JSX.Element {
  const item = (finding: Finding, tone: string): JSX.Element => {
    const at = view && locate(finding, view.state.doc);
    const go = (): void => {
      view?.dispatch({ selection: { anchor: at ?? 0 }, scrollIntoView: true });
      view?.focus();
    };
    return <li class={`notice ${tone}`}>{view && at !== null && <button class="link" onClick={go}>Line {view.state.doc.lineAt(at).number}</button>} {told(finding)}</li>;
  };
  return (
    <>
      <div class="card code" ref={place} />
      <EarlierTexts draft={draft} replace={replace} />
      <ul class="findings" aria-label="Problems" aria-live="polite">
        {verdict?.problems.slice().sort((a, b) => a.line - b.line).map((finding) => item(finding, "bad"))}
        {verdict?.warnings.map((finding) => item(finding, "warning"))}
      </ul>
    </>
  );
}
