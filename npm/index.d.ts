/** One value, or several. */
export type Many<T> = T | readonly T[];

/** An HTTP request to the program. */
export interface Request {
  method: string;
  /** The path and the query, percent-encoded. */
  path: string;
  /** An object or array is sent as JSON. So is a string that starts with `{` or `[`; any other is a form. */
  body?: string | object;
}

/** The options of `rowlock run`. Paths are relative to `cwd`, and durations are in seconds. */
export interface Options {
  /** The program: an executable and its arguments, or a string for the shell. It gets `DATABASE_URL`. */
  command: string | readonly string[];
  /** The number of instances, or of copies of each request. The default is 2, or 1 for several requests. */
  count?: number;
  /** Accepts an unsuccessful exit, or from a server a status of 500 or above. */
  mayFail?: boolean;
  /** The services that the program may use, each as `HOST:PORT` or a URL. */
  allowServices?: Many<string>;
  /** Further services that it may use, and that do not affect the result. */
  ignoreServices?: Many<string>;
  /** Lets it connect to addresses other than Rowlock's, which include your own databases. */
  allowNetwork?: boolean;

  /** The requests to send concurrently. The program must listen on the port in `PORT`. */
  requests?: Many<Request>;
  /** The headers of every request. */
  headers?: Readonly<Record<string, string>>;
  /** Sends all requests to one server. By default, each goes to a replica of its own. */
  singleServer?: boolean;

  /** A shell command that runs once before `setup`, typically the migrations. */
  setupCommand?: string;
  /** The SQL files or directories of migrations that create the initial state. */
  setup?: Many<string | URL>;
  /** SQL that runs after `setup`. */
  rows?: Many<string>;

  /** SQL that adds job `{n}` for workers that never exit. It selects the live mode. */
  enqueue?: string;
  /**
   * A shell command that does so instead. It keeps running, and reads the number of each job as a line of
   * its standard input. If it contains `{n}`, it starts once for each job, which is slower.
   */
  enqueueCommand?: string;
  /** The number of episodes of the live mode, which it selects. The default is 200. */
  episodes?: number;
  /** The seed of the live mode and of the program's random choices. The default is 1. */
  seed?: number;

  /** Queries that must return no row in any committed state. */
  never?: Many<string>;
  /** Queries that must return no row once all instances have finished or crashed. */
  atEnd?: Many<string>;
  /** Events that must never be reported. `*` stands for any word. */
  neverReports?: Many<string>;
  /** Events of which none may be reported twice, such as `job * handled`. */
  atMostOnce?: Many<string>;
  /** Events that must have been reported by the end. In the live mode, `job {n} handled` applies to each job. */
  atLeastOnce?: Many<string>;
  /** Built-in checks, such as `no race`, `no deadlock` and `no leak`. `no race` and `no leak` apply if nothing else is checked. */
  guarantees?: Many<string>;
  /** Tables or columns, as `account.last_login`, to leave out of the check `no race`. */
  ignore?: Many<string>;

  /** Connects the program through a transaction pooler that has this many connections to PostgreSQL. */
  pooler?: number;

  /** How many instances may crash in each run. */
  crashes?: number;
  /** How many sessions the server may terminate in each run, while their instances keep running. */
  kills?: number;
  /** How many connections may be dropped in each run. */
  drops?: number;
  /** How many replies may overtake others, or instances pause, in each run. */
  delays?: number;
  /** The longest pause of an instance. The default is one hour. */
  maxDelay?: number;

  /** The default isolation level, such as `repeatable read`. */
  isolation?: string;
  /**
   * Another simulator (`sim:mysql`), a temporary real server (`postgres`), or the URL of a disposable database.
   * With `sqlite`, the instances share a temporary file, whose path is in `DATABASE_PATH`.
   */
  on?: string;
  /** Reruns any counterexample on a temporary real server. */
  confirm?: boolean;
  /** Limits the search, which then has the verdict `incomplete`. */
  maxTime?: number;
  /** The file of the accepted findings. The default is `rowlock-baseline.txt`, if it exists. */
  baseline?: string | URL;
  /** Accepts all findings, by adding them to the baseline. */
  updateBaseline?: boolean;
  /** The findings that fail `assertHolds`: only violations, or by default all. */
  failOn?: "violated" | "error";
  /** The file for the HTML report. By default, that of a finding is kept in the temporary directory. */
  html?: string | URL;
  /** Further arguments of `rowlock run`. */
  options?: readonly string[];

  /** The working directory. The default is that of the test. */
  cwd?: string | URL;
  /** Variables to add to the environment. `undefined` removes one. */
  env?: Readonly<Record<string, string | undefined>>;
  /** Stops the check, for example when the test times out. */
  signal?: AbortSignal;
}

/**
 * `review` means that a run differs from the serial ones, which may be harmless.
 * `no-violation` means that the live mode found none in the episodes that it ran.
 */
export type Verdict = "holds" | "no-violation" | "violated" | "review" | "vacuous" | "incomplete" | "unsupported";

/** The result of a check. */
export interface Result {
  verdict: Verdict;
  /** Whether it is `holds`, `no-violation`, or a `review` that `failOn` lets pass. */
  passes: boolean;
  /** The kind of the finding of a built-in check, such as `twice` or `differs`. */
  kind: string | undefined;
  /** What that finding concerns, such as `account.balance` or `response:status`. */
  subjects: string[];
  /** The findings that the baseline accepts, each as a line of a baseline. */
  accepted: string[];
  /** The name of the violated property. */
  property: string | undefined;
  /** How the property was violated, or why the result is inconclusive. */
  detail: string | undefined;
  /** With `confirm`: `confirmed`, `same result` for a review, or another answer. */
  confirmation: string | undefined;
  /** How many times the program was started. Not counted on a real server. */
  programRuns: number | undefined;
  /** The size of the search: `states`, `transitions`, `statements`, `waits` and others. */
  counts: Record<string, number>;
  /** What the live mode exercised: `episodes`, `jobs`, `crashes`, `pauses` and others. */
  live: Record<string, number> | undefined;
  /** Remarks about what the check did not cover. */
  notes: string[];
  /** The verdict with its scope and notes, or the counterexample with the programs' output. */
  report: string;
  /** The path of the HTML report of a finding, which shows the rows and locks at each step. */
  htmlReport: string | undefined;
}

/** The check could not be run, for example because the setup is invalid or the program cannot start. */
export class RowlockError extends Error {}

/** Explores the interleavings and returns the result, whatever the verdict. */
export function check(options: Options): Promise<Result>;

/** Fails with the report unless the result `passes` after an exhaustive search. */
export function assertHolds(options: Options): Promise<Result>;

/** Like `assertHolds`, but also accepts the weaker verdict of the live mode. */
export function assertNoViolation(options: Options): Promise<Result>;

/**
 * Fails with the report unless the property `name`, or without a name any property, is violated.
 * With `confirm`, the real server must show the violation too.
 */
export function assertViolated(options: Options, name?: string): Promise<Result>;

/**
 * Fails with the report unless the verdict is `review`, and the finding is of this `kind` if one is given.
 * With `confirm`, the real server must give the same result.
 */
export function assertReview(options: Options, kind?: string): Promise<Result>;
