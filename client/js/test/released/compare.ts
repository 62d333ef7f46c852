/**
 * At stake: a program that compiled against a release still compiles. The files of this folder are compiled, and never run.
 *
 * Each release has a file with the declarations of all its entry points, which is never changed. A class appears there as an
 * interface whose methods are properties, because TypeScript compares the parameters of methods loosely.
 */

/** A program may read a value of a public type, write one, and name each of its members. */
export type Compared<Released, Present> = [Present] extends [Released]
  ? [Released] extends [Present]
    ? keyof Released extends keyof Present
      ? "unchanged"
      : "a member is gone"
    : "a program that writes it breaks"
  : "a program that reads it breaks";

export declare function some<T>(): T;

/** These two are the arguments of generic types. */
export type Song = { title: string; plays: number };
export type Songs = {
  all: { kind: "read"; args: { limit: number }; row: Song };
  add: { kind: "write"; args: Song; row: { id: number } };
};
