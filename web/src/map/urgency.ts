// Which statuses of a map get the warning sign.

const URGENT = /^(late$|lateness|delay|alert|alarm|fail|error|fraud|block)/;
const NEGATIONS = ["no", "not", "non", "never", "without"];

/** Whether a word of the status names trouble, and no word negates it. */
export function isUrgent(status: string): boolean {
  const words = status.replace(/([a-z])([A-Z])/g, "$1 $2").toLowerCase().split(/[^a-z]+/);
  return words.some((word) => URGENT.test(word)) && !words.some((word) => NEGATIONS.includes(word));
}
