// The cluster advises commands and flags. These keep their names in every release, so the console can put its own controls in their place.

/** The labels of the controls that stand for flags. */
export const CONTROL = {
  rebuild: "Rebuild the state",
  fromNowOn: "Only from now on",
  fresh: "Start without state",
  since: "Accept a shorter history",
  keepRows: "Keep other rows in",
  allowDuplicates: "Accept duplicates",
  reread: "Reread a table",
};

const DISCARD = "“Discard its state”";

const CONTROLS: [command: RegExp, control: string][] = [
  [/`weir rollback --discard [^`]+`/g, DISCARD],
  [/pass --discard(?: (?!for )[^\s,;]+)?/g, `tick ${DISCARD}`],
  [/--discard(?: (?!for |has )[^\s,;]+)?/g, DISCARD],
  [/`weir cancel [^`]*--rebuild`/g, "“Cancel” beside its progress"],
  [/`weir reread[^`]*`/g, `“${CONTROL.reread}”`],
  [/`weir (?:apply|rollback) [^`]*--rebuild[^`]*`|`--rebuild`|--rebuild\b/g, `“${CONTROL.rebuild}”`],
  [/`weir rollback [^`]*--rewind[^`]*`|`--rewind`|--rewind(?![\w-])/g, "“Rewind”"],
  [/`--since[^`]*`|--since(?: earliest| TIME| '[^']+')?/g, `“${CONTROL.since}”`],
  [/`--keep-rows ([^`]+)`|--keep-rows ([^\s,;]+)/g, `“${CONTROL.keepRows}” $1$2`],
  [/`--allow-duplicates`|--allow-duplicates/g, `“${CONTROL.allowDuplicates}”`],
  [/`--from-now-on`|--from-now-on/g, `“${CONTROL.fromNowOn}”`],
  [/\bpass (?=“)/g, "choose "],
  [/`weir delete --purge[^`]*`/g, "“Remove its state and revisions for good” under “Delete”"],
  [/`weir delete [^`]+`/g, "“Delete”"],
  [/`weir resume[^`]*`/g, "“Resume” or “Start again”"],
  [/`weir history [^`]+`/g, "“Revisions”"],
  [/[`']weir rescale [^`']+[`']/g, "“Rescale”"],
  [/[`']weir events[`']/g, "“Timeline”"],
  [/[`']weir list[`']/g, "“Jobs”"],
  [/[`']weir worker list[`']/g, "“Cluster”"],
  // The console has no control for these.
  [/`?--(?:allowNonRestoredState|force|fresh|name|rewind-watermark)(?![\w-])`?/g, "$& on the command line"],
];

/** A message of the cluster that names the console's controls, and not commands. */
export function withControls(message: string): string {
  return CONTROLS.reduce((text, [command, control]) => text.replace(command, control), message);
}
