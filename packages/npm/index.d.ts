/** One value, or several. */
export type Many<T> = T | readonly T[];

/** An HTTP request to the program. */
export interface Request {
  method: string;
  /** The path and the query, percent-encoded. */
  path: string;
  /**
   * An object or array is sent as JSON, and so is a string that starts with `{` or `[`. Any other
   * string is sent as a URL-encoded form.
   */
  body?: string | object;
}

/** The options of `rowlock run`. Paths are relative to `cwd`, and durations are in seconds. */
export interface Options {
  /** The program: an executable and its arguments, or a string for the shell. It gets `DATABASE_URL`. */
  command: string | readonly string[];
  /**
   * How many instances of the program run at once or, with `requests`, how often each request is
   * sent. The default is 2, or 1 if there are several requests.
   */
  count?: number;
  /** Lets the program exit with a nonzero status, or respond with a status of 500 or above. */
  mayFail?: boolean;
  /** The services that the program may use, each as `HOST:PORT` or a URL. */
  allowServices?: Many<string>;
  /** Further services that the program may use, and that you declare not to affect the result. */
  trustServices?: Many<string>;
  /** Lets the program connect to addresses other than Rowlock's, including your own databases. */
  allowNetwork?: boolean;

  /** The requests to send concurrently. The program must listen on the port in `PORT`. */
  requests?: Many<Request>;
  /** The headers of every request. */
  headers?: Readonly<Record<string, string>>;
  /** Sends all requests to one server. By default, each goes to a separate instance. */
  singleServer?: boolean;

  /** A shell command that runs before `setup`, typically the migrations. */
  setupCommand?: string;
  /** The SQL that creates the initial state, as text or as the paths of files or directories of migrations. */
  setup?: Many<string | URL>;
  /** SQL that runs after `setup`. */
  rows?: Many<string>;

  /**
   * SQL that adds a job to a queue. `{n}` in it is replaced by the job's number. Rowlock searches the
   * orders of statements with one job. It then keeps the workers running, and gives them more jobs
   * under random orders and faults.
   */
  enqueue?: string;
  /**
   * A shell command that adds jobs for workers that never exit, as an alternative to `enqueue`. It
   * keeps running, and reads the number of each job as a line of its standard input. If it contains
   * `{n}`, it gets the number there instead and starts once for each job, which is slower.
   */
  enqueueCommand?: string;
  /**
   * The line that a worker writes to the path in `ROWLOCK_EVENT_FILE` for each job, such as
   * `job {n} handled`. This adds the properties `no job is lost` and `only a fault repeats a job`,
   * and the report has a row for each kind of fault.
   */
  handled?: string;
  /**
   * The seed of the program's random numbers, and of the orders that are tried on workers that
   * never exit. The default is 1.
   */
  seed?: number;

  /** Queries that must return no row in any committed state. */
  never?: Many<string>;
  /** Queries that must return no row once all instances have finished or crashed. */
  atEnd?: Many<string>;
  /**
   * Patterns of events that the program must never report. An event is a line that it writes to the
   * path in `ROWLOCK_EVENT_FILE`. In a pattern, `*` matches any word.
   */
  neverReports?: Many<string>;
  /**
   * Patterns such as `job * handled`. The program must not write the same matching line twice to
   * the path in `ROWLOCK_EVENT_FILE`.
   */
  atMostOnce?: Many<string>;
  /**
   * Patterns of lines that the program must have written to the path in `ROWLOCK_EVENT_FILE` by the
   * end. With `enqueue`, a pattern such as `job {n} handled` applies to each job.
   */
  atLeastOnce?: Many<string>;
  /** Built-in checks, such as `no race`, `no deadlock` and `no leak`. `no race` and `no leak` apply if nothing else is checked. */
  guarantees?: Many<string>;
  /**
   * Tables, or columns such as `account.last_login`, to exclude from the check `no race`. That
   * check compares the rows after each run with those from running the instances one after another.
   */
  ignore?: Many<string>;

  /** Connects the program through a transaction pooler that has this many connections to PostgreSQL. */
  pooler?: number;

  /**
   * The faults to inject, such as `delay,crash=2`, or `none`. A `delay` pauses an instance or slows a
   * reply, so that leases expire and timeouts fire. A `crash` ends an instance at once. A `drop` breaks
   * a connection during a statement. A `kill` terminates a session on the server. An `outage` makes the
   * database unavailable for a while, and a `shutdown` sends SIGTERM. An `error` makes the handler of
   * `handled` fail. A number is the maximum for one run, and is 1 if it is left out. The default is
   * `delay`, or all with `handled`.
   */
  faults?: string;
  /**
   * The amount of work that the check may do, in steps. A step is one reply or timer that the program
   * gets. The default is 20,000 for `check` and `assertNoViolation` (30,000 with `handled` or all kinds of faults),
   * and 200,000 for the other assertions.
   */
  budget?: number | "unlimited";
  /** The longest pause of an instance of the program, in seconds. The default is one hour. */
  maxDelay?: number;

  /** The default isolation level, such as `repeatable read`. */
  isolation?: string;
  /**
   * The database to use instead of the simulated PostgreSQL: another simulator (`sim:mysql`), a
   * temporary real server (`postgres`), or the URL of a disposable database. With `sqlite`, the
   * instances share a temporary file, whose path is in `DATABASE_PATH`.
   */
  on?: string;
  /** Reruns any counterexample on a temporary real server. */
  confirm?: boolean;
  /** The time limit in seconds. A search that reaches it has the verdict `incomplete`. */
  maxTime?: number;
  /** The file of the accepted findings. The default is `rowlock-baseline.txt`, if it exists. */
  baseline?: string | URL;
  /** Accepts all findings, by adding them to the baseline. */
  updateBaseline?: boolean;
  /**
   * Which findings fail `assertHolds`. With `violated`, only violations do. With `error`, the
   * default, so do those with the verdict `review`, which may be harmless.
   */
  failOn?: "violated" | "error";
  /** The file for the HTML report. By default, a temporary file is kept if there is a finding. */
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
 * The outcome of a check.
 *
 * `review` means that some run ends differently from running the instances one after another, which
 * may be harmless. `no-violation` means that only some of the runs were checked, because the
 * budget ran out or a worker never exits. `vacuous` means that the check has proved nothing,
 * for example because the instances never conflicted.
 */
export type Verdict = "holds" | "no-violation" | "violated" | "review" | "vacuous" | "incomplete" | "unsupported";

/** The result of a check. */
export interface Result {
  verdict: Verdict;
  /** Whether the verdict is `holds`, `no-violation`, or a `review` that `failOn` lets pass. */
  passes: boolean;
  /** The category of the problem that a built-in check found, such as `twice` for repeated work. */
  kind: string | undefined;
  /**
   * What is wrong in the finding of a built-in check: tables, columns such as `account.balance`, or
   * parts of the output such as `response:status`.
   */
  subjects: string[];
  /** The findings that do not fail because the baseline file lists them, as lines of that file. */
  accepted: string[];
  /** The name of the violated property. */
  property: string | undefined;
  /** How the property was violated, or why the result is inconclusive. */
  detail: string | undefined;
  /**
   * With `confirm`, the outcome of replaying a finding on a real server. If the server shows the
   * finding too, it is `confirmed`, or `same result` for the verdict `review`, or `reproduced` if
   * the exact order of statements could not be forced.
   */
  confirmation: string | undefined;
  /** How many times the program was started. Not counted on a real server. */
  programRuns: number | undefined;
  /** The size of the search: `states`, `transitions`, `statements`, `waits` and others. */
  counts: Record<string, number>;
  /**
   * For workers that never exit, the counts of what the random trials have exercised: `episodes`
   * (the trials), `jobs`, `crashes`, `pauses` and others.
   */
  live: Record<string, number> | undefined;
  /** The bounds of the search in full, including the clauses that `report` leaves out. */
  scope: string | undefined;
  /** All remarks about what the check did not cover, including those that `report` leaves out. */
  notes: string[];
  /** The headline of the result, and its table by kind of fault if it has one. */
  claim: string;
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

/**
 * Like `assertHolds`, but also accepts the verdict `no-violation`, which means that only some of the
 * runs were checked. It then writes the result's `report` to standard error.
 */
export function assertNoViolation(options: Options): Promise<Result>;

/**
 * Fails with the report unless the property `name`, or without a name any property, is violated.
 * With `confirm`, the real server must show the violation too.
 */
export function assertViolated(options: Options, name?: string): Promise<Result>;

/**
 * Fails with the report unless the verdict is `review`, and the finding is of this `kind` if one is given.
 * That verdict means that some run ends differently from running the instances one after another.
 * With `confirm`, the real server must give the same result.
 */
export function assertReview(options: Options, kind?: string): Promise<Result>;
