// The cluster advises commands and flags. These keep their names in every release, so the console can put its own controls in their place.

const DISCARD = "“Discard its state”";

const CONTROLS: [command: RegExp, control: string][] = [
  [/`weir rollback --discard [^`]+`/g, DISCARD],
  [/pass --discard(?: (?!for )[^\s,;]+)?/g, `tick ${DISCARD}`],
  [/--discard(?: (?!for |has )[^\s,;]+)?/g, DISCARD],
  [/`weir delete --purge[^`]*`/g, "“Remove its state and revisions for good” under “Delete”"],
  [/`weir delete [^`]+`/g, "“Delete”"],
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
