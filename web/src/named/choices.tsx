// What a user can choose in the review of an order: where the state comes from, and what a rebuild or a rewind may do.
import type { JSX } from "preact";
import type { WayOn } from "../api";
import { CONTROL } from "../controls";
import { Field, Said } from "../parts";

/** Fields of the request. One that is undefined is not sent, since each route refuses the fields of the others. */
export interface Choices {
  rebuild?: true;
  from_now_on?: true;
  fresh?: true;
  discard?: string[];
  retry?: true;
  since_unix_ms?: number;
  keep_rows?: string[];
  allow_duplicates?: true;
}

export interface Choosing { choices: Choices; choose(changes: Choices): void }

const WAYS: Record<string, string> = {
  rebuild: CONTROL.rebuild, from_now_on: CONTROL.fromNowOn, discard: "Discard the state that does not fit", fresh: CONTROL.fresh,
};
const NO_WAY: Choices = {
  rebuild: undefined, from_now_on: undefined, fresh: undefined, discard: undefined, since_unix_ms: undefined, keep_rows: undefined,
};

const chosenWay = (choices: Choices): string | undefined => (["rebuild", "fresh", "discard", "from_now_on"] as const).find((field) => choices[field]);

export function Tick({ field, label, choices, choose }: Choosing & { field: "retry" | "allow_duplicates"; label: string }): JSX.Element {
  const toggle = (): void => choose({ [field]: choices[field] ? undefined : true });
  return <label class="check"><input type="checkbox" checked={!!choices[field]} onChange={toggle} /> {label}</label>;
}

/** The ways on after a refusal, in the cluster's order. */
export function Ways({ ways, choices, choose }: Choosing & { ways: WayOn[] }): JSX.Element {
  const take = ({ field, discard }: WayOn): void => choose({ ...NO_WAY, [field]: field === "discard" ? discard : true });
  return (
    <fieldset class="ways">
      <legend>Ways on</legend>
      {ways.filter(({ field }) => field in WAYS).map((way) => (
        <div>
          <label class="check"><input type="radio" name="way" checked={chosenWay(choices) === way.field} onChange={() => take(way)} /> <strong>{WAYS[way.field]}</strong> {way.discard.join(", ")}</label>
          <ul>{way.effects.map((effect) => <li><Said text={effect} /></li>)}</ul>
        </div>
      ))}
    </fieldset>
  );
}

/** For a change whose state fits, and which is to hold for earlier rows too. */
export function RebuildAnyway({ choices, choose }: Choosing): JSX.Element {
  const toggle = (): void => choose({ ...NO_WAY, rebuild: choices.rebuild ? undefined : true });
  return <label class="check"><input type="checkbox" checked={!!choices.rebuild} onChange={toggle} /> {CONTROL.rebuild}, so that the query also holds for earlier rows</label>;
}

/** For a change that the cluster would rebuild by itself. */
export function FromNowOn({ choices, choose }: Choosing): JSX.Element {
  const toggle = (): void => choose({ ...NO_WAY, from_now_on: choices.from_now_on ? undefined : true });
  return <label class="check"><input type="checkbox" checked={!!choices.from_now_on} onChange={toggle} /> {CONTROL.fromNowOn}: keep the state, and leave earlier rows as they are</label>;
}

export function History({ choices: { since_unix_ms: since }, choose }: Choosing): JSX.Element {
  return (
    <>
      <label class="check">
        <input type="checkbox" checked={since !== undefined} onChange={() => choose({ since_unix_ms: since === undefined ? 0 : undefined })} />
        {CONTROL.since}. Keyed sinks then lose no rows.
      </label>
      {since !== undefined && (
        <Field label="It begins at (UTC)" hint="Empty for all that the sources still have.">
          <input type="datetime-local" onInput={(event) => choose({ since_unix_ms: Math.max(event.currentTarget.valueAsNumber || 0, 0) })} />
        </Field>
      )}
    </>
  );
}

export function KeepRows({ choose }: Choosing): JSX.Element {
  return (
    <Field label={CONTROL.keepRows} hint="Keyed sinks in which rows stay that the query does not give, like those of other writers. Their uids, with commas.">
      <input spellcheck={false} onInput={(event) => choose({ keep_rows: event.currentTarget.value.match(/[^\s,]+/g) ?? undefined })} />
    </Field>
  );
}
