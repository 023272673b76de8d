"""The stack logger for Python. mod.rs and sqlite.rs describe its logs.

The interpreter loads it through PYTHONPATH. A forked function executes it with OUTERMOST set to the
globals of the module that calls the function. It must work on old versions of Python too.
"""

import _thread
import io
import os
import sys
import weakref

DIRECTORY = os.path.abspath(os.environ["ROWLOCK_STACK_LOGGER"])
SERVER_PORT = int(os.environ["ROWLOCK_STACK_LOGGER_PORT"])
SQLITE_PATH = os.environ.get("ROWLOCK_STACK_LOGGER_SQLITE")
PROJECT = os.environ.get("ROWLOCK_STACK_LOGGER_PROJECT")
OUTERMOST = globals().get("OUTERMOST")
FRAMES_MAX = 16

# The packages that send statements on behalf of their callers, or only pass calls on.
INTERMEDIARIES = frozenset(
    """MySQLdb aiomysql aiopg aiosqlite anyio asgiref asyncmy asyncpg databases django flask gevent
    greenlet mysql peewee pg8000 playhouse pony psycopg psycopg2 psycopg_pool pymysql sqlalchemy
    sqlmodel tortoise""".split()
)

# The names in `INTERMEDIARIES` that an application may also use for a module of its own. They count
# as libraries only if the file belongs to an installed package.
COMMON_NAMES = ("databases", "mysql", "playhouse", "pony", "tortoise")

# The parts of Django that send statements of their own, such as those for users and sessions.
SENDERS = ("django.contrib.", "django.forms.", "django.views.")

# The results of `installed_files`, by its arguments.
INSTALLED = {}

# The results of `source_of` and `reported_path`, by their argument.
SOURCES = {}
REPORTED_PATHS = {}

# The files at the top of a project that can be installed.
BUILD_FILES = ("pyproject.toml", "setup.py")

# The files that can give a project its name, and a pattern for that name. Once they have been read,
# `DECLARED` has one element, which is the set of those names.
NAMING_FILES = (*BUILD_FILES, "setup.cfg")
DECLARED = []
DECLARED_NAME = r"""(?m)(?:^|setup\()\s*name\s*=\s*["']?([\w.-]+)"""

# The ORMs, by the start of the names of their modules. A cursor of Django takes only raw SQL.
ORMS = (("django.db.models.", "django"), ("sqlalchemy.", "sqlalchemy"))

# The functions that pass a request or a command to an application. A reported stack ends at them,
# because their callers are only launchers or middleware.
DISPATCHERS = (
    ("django.core.handlers.base", "_get_response"),
    ("django.core.handlers.base", "_get_response_async"),
    ("django.core.handlers.exception", "inner"),
    ("django.core.management.base", "execute"),
    ("django.views.generic.base", "dispatch"),
    ("flask.app", "wsgi_app"),
    ("starlette.routing", "handle"),
)

# The functions of web frameworks whose local variables lead to the view of the current request.
# Each maps to a function that extracts the view from those variables.
VIEW_HOLDERS = {
    ("django.core.handlers.exception", "inner"): lambda own: own["request"].resolver_match.func,
    ("flask.app", "wsgi_app"): lambda own: own["self"].view_functions[own["ctx"].request.endpoint],
    ("starlette.routing", "handle"): lambda own: own["self"].endpoint,
}

# The path, the first line and the name of each function or class that has served as a view.
DEFINITIONS = {}

RUNTIME = os.path.dirname(os.__file__) + os.sep
SCRIPTS = os.path.dirname(sys.executable or "")

# Once asgiref is imported, a context variable with the stack that awaits the current thread.
AWAITING = []

# The functions in which a flush of SQLAlchemy writes, each with its caller's list of the objects.
FLUSHES = {
    "_emit_insert_statements": "states_to_insert",
    "_emit_update_statements": "states_to_update",
    "_emit_delete_statements": "states_to_delete",
}

# For each object of SQLAlchemy, where the program changed it, as results of `origin`. The key is
# the name of the attribute for an assignment. For adding or deleting the object, it is the name of
# the function in `FLUSHES` that later sends the statement.
CHANGES = weakref.WeakKeyDictionary()

# Whether each connection of sqlite3 is to the database at `SQLITE_PATH`. The key is the `id` of the
# connection, because connections do not support weak references.
IS_CHECKED = {}

# The text and the parameters of each write with RETURNING, by the `id` of its cursor.
RETURNING_WRITES = {}

# On a worker thread of aiosqlite, the attribute `origin` has the call stack of the coroutine that
# awaits the thread's current operation.
AIOSQLITE_THREAD = _thread._local()


def callers():
    frame = sys._getframe()
    while frame is not None and frame.f_globals is not OUTERMOST:
        place = (frame.f_globals.get("__name__"), frame.f_code.co_name)
        # The callers of the event loop have nothing to do with the task that it runs.
        if place in (("asyncio.events", "_run"), ("asyncio.runners", "run")):
            return
        # SQLAlchemy awaits the driver on behalf of a suspended greenlet.
        if place[1] == "greenlet_spawn":
            inner = getattr(frame.f_locals.get("context"), "gr_frame", None)
            while inner is not None:
                yield inner
                inner = inner.f_back
        # Django runs its asynchronous queries on another thread than the coroutine that awaits
        # them, so continue with the stack of that coroutine.
        if place == ("asgiref.sync", "thread_handler") and AWAITING and AWAITING[0].get():
            yield from AWAITING[0].get()
            return
        yield frame
        frame = frame.f_back


def read_text(path):
    """Returns the contents of a file, or an empty string if it cannot be read."""
    if not os.access(path, os.R_OK):
        return ""
    # Use `io.open`, because a test may have replaced the built-in `open` with a mock.
    with io.open(path, encoding="utf-8", errors="replace") as file:  # noqa: UP020
        return file.read()


def is_own(metadata):
    """Returns whether a `.dist-info` directory belongs to one of the user's own distributions.

    Such a distribution has the name that the project declares, or was installed from a local
    directory. The scan applies the same rule to direct calls, in `rowlock._scan.sources`.
    """
    import json
    import re

    def canonical(name):
        return re.sub(r"[-_.]+", "_", name).lower()

    if not DECLARED:
        files = (root + "/" + name for root in source_directories()[:1] for name in NAMING_FILES)
        names = (re.search(DECLARED_NAME, read_text(file)) for file in files)
        DECLARED.append({canonical(name.group(1)) for name in names if name})
    if canonical(os.path.basename(metadata).partition("-")[0]) in DECLARED[0]:
        return True
    # PEP 610 defines this file. Conda keeps the one from the machine that has built a package.
    origin = read_text(metadata + "/direct_url.json") or "{}"
    try:
        # A test may have replaced `json.loads` with a mock.
        is_local = "dir_info" in json.JSONDecoder().decode(origin)
    except (TypeError, ValueError):
        return False
    return is_local and read_text(metadata + "/INSTALLER").strip() != "conda"


def installed_files(directory, only_own=False):
    """Returns the files that all distributions, or only the user's own, have in a directory."""
    if (directory, only_own) not in INSTALLED:
        files = INSTALLED[directory, only_own] = set()
        for name in os.listdir(directory) if os.access(directory + "/.", os.R_OK) else ():
            metadata = os.path.join(directory, name)
            if name.endswith(".dist-info") and (not only_own or is_own(metadata)):
                lines = read_text(metadata + "/RECORD").splitlines()
                files.update(line.rsplit(",", 2)[0] for line in lines)
    return INSTALLED[directory, only_own]


def installed_name(path):
    """Returns the path of an installed file, relative to the directory in which it is installed.

    An example is `django/db/utils.py`. Returns None if the file is not part of an installed
    package.
    """
    if {"site-packages", "dist-packages"}.intersection(path.split(os.sep)):
        return path.split("-packages" + os.sep)[-1]
    for directory in (os.path.abspath(entry) for entry in sys.path if isinstance(entry, str)):
        name = path[len(directory) + 1 :]
        if path.startswith(directory + os.sep) and name in installed_files(directory):
            return name
    return None


def source_directories():
    """Returns the nearest directory with a build file, and its subdirectory `src`.

    Another subdirectory, such as `vendor`, may hold a copy of a library. The scan applies the same
    rule to direct calls, in `rowlock._scan.sources`.
    """
    root = PROJECT
    while root and not any(os.access(root + "/" + name, os.F_OK) for name in BUILD_FILES):
        root = root.rpartition("/")[0]
    return [root, root + "/src"] if root else []


def source_of(path):
    """Returns the file of the project from which a file was installed, as by `pip install .`.

    For a file of one of the user's own distributions whose source is elsewhere, that is `path`.
    """
    if path not in SOURCES:
        name = installed_name(path)
        directories = source_directories() if name else ()
        files = (directory + "/" + name for directory in directories)
        is_of_user = name and name in installed_files(path[: -len(name) - 1], only_own=True)
        sources = (f for f in files if f != path and os.access(f, os.R_OK))
        SOURCES[path] = next(sources, path if is_of_user else None)
    return SOURCES[path]


def packaged_name(path):
    """Returns the `installed_name` of a library's file, or None for any other file."""
    return None if source_of(path) else installed_name(path)


def reported_path(file):
    """Returns the absolute path to show for a file in a report.

    For an installed copy of a file of the project, that is the path of the project's own file, as
    long as both have the same contents.
    """
    path = os.path.abspath(file)
    if path not in REPORTED_PATHS:
        source, is_same = source_of(path), False
        if source and os.access(path, os.R_OK):
            with io.FileIO(source) as original, io.FileIO(path) as copy:
                is_same = original.read() == copy.read()
        REPORTED_PATHS[path] = source if is_same else path
    return REPORTED_PATHS[path]


def definition(view):
    import inspect

    view = getattr(view, "view_class", None) or getattr(view, "cls", None) or inspect.unwrap(view)
    if getattr(view, "__qualname__", None) == "WrappedAPIView":
        # REST framework's `api_view` makes a class that has no source. Report the user's function,
        # which its handlers call.
        handler = getattr(view, next(name for name in view.http_method_names if name != "options"))
        view = inspect.unwrap(inspect.getclosurevars(handler).nonlocals["func"])
    if view not in DEFINITIONS:
        # Cache a failure too. It is expensive, because `inspect` fails only after it has parsed the
        # whole module.
        DEFINITIONS[view] = None
        line = inspect.getsourcelines(view)[1]
        path = reported_path(inspect.getsourcefile(view))
        DEFINITIONS[view] = {"path": path, "line": line, "name": view.__name__}
    return DEFINITIONS[view]


def current_view():
    """Returns the definition of the view of the current request, if that is known yet."""
    for frame in callers():
        holder = VIEW_HOLDERS.get((frame.f_globals.get("__name__"), frame.f_code.co_name))
        if holder:
            try:
                return definition(holder(frame.f_locals))
            except Exception:
                return None
    return None


def current_origin():
    own, packaged, library, sender = [], [], None, None
    for frame in callers():
        code = frame.f_code
        if code.co_filename.startswith("<") or frame.f_globals is globals() or not frame.f_lineno:
            continue
        module = str(frame.f_globals.get("__name__"))
        # Rowlock's own frames, whether or not the package is installed.
        if module.startswith("rowlock."):
            continue
        if (module, code.co_name) in DISPATCHERS:
            break
        path = reported_path(code.co_filename)
        function = None if code.co_name.startswith("<") else code.co_name
        entry = (path, frame.f_lineno, function, code.co_firstlineno)
        package = module.split(".")[0]
        if sender is None and (module + ".").startswith(SENDERS) and packaged_name(path):
            sender = "%s:%d" % (packaged_name(path), frame.f_lineno)
        if package in INTERMEDIARIES and (package not in COMMON_NAMES or packaged_name(path)):
            continue
        if packaged_name(path):
            if not own and not packaged:
                library = "%s:%d" % (packaged_name(path), frame.f_lineno)
            if not own:
                packaged.append(entry)
        elif source_of(path):
            # This is an installed copy of a project file whose source has changed or is unknown. A
            # report treats a line in site-packages as the project's only if `library` is not set.
            library = library if own else None
            own.append(entry)
        elif not path.startswith(RUNTIME) and os.path.dirname(path) != SCRIPTS:
            own.append(entry)
    view = current_view()
    return {
        "stack": own[:FRAMES_MAX] or packaged[:1],
        "orm": orm(),
        "library": library,
        "library_stack": packaged[:FRAMES_MAX],
        "view": view and dict(view, sender=sender or library, is_bypassed=not own),
    }


def origin():
    """Returns the call stack to report for the statement that is being sent.

    That is normally the current stack. But SQLAlchemy sends changes later, in a flush, whose own
    line may be an unrelated query or the end of the request. So during a flush, this returns the
    stack on which the program changed the object.

    The line of the flush is kept only if the program asked for the flush, as with `commit()`, and
    the function that made the change is still running. That gives an update a stable line, whereas
    the assignments that run can vary with the input. A deletion is always reported at
    `session.delete()`.
    """
    call = current_origin()
    if not CHANGES or not call["stack"]:
        return call
    changes, is_automatic, is_deletion = [], False, False
    for frame in callers():
        module, name = frame.f_globals.get("__name__"), frame.f_code.co_name
        if (reported_path(frame.f_code.co_filename), frame.f_lineno) == call["stack"][0][:2]:
            break
        if module == "sqlalchemy.orm.persistence" and name in FLUSHES:
            is_deletion = name == "_emit_delete_statements"
            for state, *_ in frame.f_back.f_locals.get(FLUSHES[name], ()):
                origins = origins_of_change(state, name)
                changes.extend([completion(origins)] if origins else [])
        is_automatic |= (module, name) == ("sqlalchemy.orm.session", "_autoflush")
    if not changes or not changes[0]["stack"] or any(each != changes[0] for each in changes):
        return dict(call, stack=[]) if is_automatic else call
    is_running = function_of(changes[0]) in [(path, first) for path, _, _, first in call["stack"]]
    return call if is_running and not is_automatic and not is_deletion else changes[0]


def origins_of_change(state, flush):
    """Returns the call stacks of the changes that SQLAlchemy is now flushing for one object.

    `state` is the state of the object. `flush` is the key in `FLUSHES` that says whether the
    statement is an INSERT, an UPDATE or a DELETE.
    """
    known = CHANGES.get(state, {})
    if flush != "_emit_update_statements":
        return [known[flush]] if flush in known else []
    assigned = [key for key in known if key in state.committed_state and key in state.attrs]
    changed = [key for key in assigned if state.attrs[key].history.has_changes()]
    functions = {function_of(known[key]) for key in changed}
    # Include all assignments by those functions, even the ones that stored the same value again.
    # Otherwise the reported line would vary with the data.
    return [known[key] for key in assigned if function_of(known[key]) in functions]


def completion(origins):
    """Returns the call stack to report for a change, given the stacks of its assignments.

    That is the stack of the last assignment, which completes the change. If a function made some of
    the assignments and then called a helper for the rest, the result starts at that function's call
    of the helper.
    """
    last = origins[-1]
    authors = {function_of(each) for each in origins}
    stack = last["stack"]
    depths = [at for at, (path, _, _, first) in enumerate(stack) if (path, first) in authors]
    return dict(last, stack=stack[max(depths, default=0) :])


def function_of(call):
    """Returns the path and the first line of the innermost function in `call["stack"]`, if any."""
    return next(((path, first) for path, _, _, first in call["stack"]), None)


def orm():
    for frame in callers():
        for prefix, name in ORMS:
            if str(frame.f_globals.get("__name__")).startswith(prefix):
                return name
    return None


def log(key, file="log", **call):
    import json

    line = json.dumps(dict(call, id="%d %s" % (os.getpid(), key))) + "\n"
    descriptor = os.open(os.path.join(DIRECTORY, file), os.O_WRONLY | os.O_APPEND)
    try:
        os.write(descriptor, line.encode())
    finally:
        os.close(descriptor)


def port_of(connection):
    """Returns the port of a socket or a descriptor, if it is connected to the database."""
    import _socket

    try:
        if isinstance(connection, int):
            borrowed = _socket.socket(fileno=connection)
            try:
                return port_of(borrowed)
            finally:
                borrowed.detach()
        if connection.getpeername()[1:2] == (SERVER_PORT,):
            return connection.getsockname()[1]
    except (OSError, ValueError):
        pass
    return None


class Using:
    """Logs the current call stack as the source of the statements sent on a connection.

    The entry is valid until the `with` block ends. Nothing is logged for a descriptor that is not
    connected to the database.
    """

    def __init__(self, descriptor):
        self.port = port_of(descriptor)

    def __enter__(self):
        if self.port:
            log(self.port, port=self.port, **origin())

    def __exit__(self, *_):
        if self.port:
            log(self.port)


def watch_writes(cls, *names):
    """Makes the named methods of a socket class log the stack of each write to the database.

    This covers the drivers that use Python's sockets. While such a driver waits for a reply, its
    last write has the stack of the pending statement.
    """

    def watched(original):
        def write(self, *args, **kwargs):
            port = port_of(self)
            if port:
                log(port, port=port, **origin())
            return original(self, *args, **kwargs)

        return write

    for name in names:
        setattr(cls, name, watched(getattr(cls, name)))


def watch_psycopg(module):
    def using(connection):
        # In a pipeline, a call also sends the statements of earlier calls.
        is_own = not connection.closed and not getattr(connection, "_pipeline", None)
        return Using(connection.fileno() if is_own else -1)

    blocking, awaitable = module.Connection.wait, module.AsyncConnection.wait

    def wait(self, *args, **kwargs):
        with using(self):
            return blocking(self, *args, **kwargs)

    async def wait_async(self, *args, **kwargs):
        with using(self):
            return await awaitable(self, *args, **kwargs)

    module.Connection.wait, module.AsyncConnection.wait = wait, wait_async


def watch_psycopg2(module):
    """Logs the stacks of psycopg2's statements through its wait callback.

    The classes of psycopg2 are written in C and cannot be patched, but it calls that callback
    whenever it waits for the server.
    """
    import select

    extensions = module.extensions
    events = {extensions.POLL_READ: select.POLLIN, extensions.POLL_WRITE: select.POLLOUT}

    def wait(connection):
        with Using(connection.fileno()):
            for state in iter(connection.poll, extensions.POLL_OK):
                poll = select.poll()
                poll.register(connection.fileno(), events[state])
                poll.poll()

    if extensions.get_wait_callback() is None:
        extensions.set_wait_callback(wait)


def watch_mysqlclient(module):
    def watched(name, text):
        original = getattr(module.Connection, name)

        def call(self, *args):
            sql = text or args[0]
            sql = sql if isinstance(sql, str) else bytes(sql).decode(errors="replace")
            log(id(self), text=[sql], **origin())
            try:
                return original(self, *args)
            finally:
                log(id(self))

        setattr(module.Connection, name, call)

    watched("query", None)
    watched("commit", "commit")
    watched("rollback", "rollback")


def watch_asgiref(module):
    import contextvars

    original, stack = module.SyncToAsync.__call__, contextvars.ContextVar("stack", default=None)
    AWAITING[:] = [stack]

    async def call(self, *args, **kwargs):
        token = stack.set(list(callers()))
        try:
            return await original(self, *args, **kwargs)
        finally:
            stack.reset(token)

    module.SyncToAsync.__call__ = call


def watch_sqlalchemy_session(module):
    def watched(name, flush):
        original = getattr(module.Session, name)

        def call(self, state, *args, **kwargs):
            # Record only the first `add`, because a helper may add the object again before it
            # commits.
            if flush == "_emit_delete_statements" or state.session_id is None:
                CHANGES.setdefault(state, {})[flush] = origin()
            return original(self, state, *args, **kwargs)

        setattr(module.Session, name, call)

    watched("_save_impl", "_emit_insert_statements")
    watched("_delete_impl", "_emit_delete_statements")


def watch_sqlalchemy_state(module):
    original = module.InstanceState._modified_event

    def modified(self, values, attribute, *args, **kwargs):
        # Skip a new object, whose INSERT is attributed to `add`, and a collection, whose changes
        # are written to other rows.
        if self.key and not getattr(attribute, "collection", True):
            CHANGES.setdefault(self, {})[attribute.key] = origin()
        return original(self, values, attribute, *args, **kwargs)

    module.InstanceState._modified_event = modified


def valid_text(text):
    """Replaces lone surrogates, which would make the log unreadable."""
    return str.encode(text, errors="replace").decode()


def first_keyword(sql):
    import re

    return re.match(r"(?:\s|--[^\n]*|/\*.*?\*/)*(\w*)", sql, re.DOTALL).group(1).upper()


def sqlite_argument(value):
    """Describes the value of a parameter, without calling an adapter of the program."""
    sqlite3 = sys.modules["sqlite3"]
    adapter = sqlite3.adapters.get((type(value), sqlite3.PrepareProtocol))
    # The default adapters for dates and times have the same result as `str`.
    if adapter is str or getattr(adapter, "__module__", None) == "sqlite3.dbapi2":
        value = str(value)
    elif adapter or hasattr(type(value), "__conform__"):
        return "unknown"
    for number in (int, float):
        if issubclass(type(value), number):
            return {"number": number.__repr__(value)}
    if issubclass(type(value), str):
        return {"text": valid_text(value)}
    if type(value) in (bytes, bytearray, memoryview):
        return {"blob": list(bytes(value))}
    return "null" if value is None else "unknown"


def sqlite_arguments(parameters):
    if isinstance(parameters, dict):
        items = parameters.items()
        return {"named": {valid_text(str(name)): sqlite_argument(value) for name, value in items}}
    if isinstance(parameters, (tuple, list)):
        return {"positional": [sqlite_argument(value) for value in parameters]}
    return {}


class SqliteCall:
    """Logs the statements of one call to a method of sqlite3.

    A statement is in progress from `begin` until `end`. If the `with` block raises an exception
    first, the statement is logged as failed. If the block ends normally without `end`, the
    statement is withdrawn from the log, as if it had not run.
    """

    def __init__(self, connection):
        self.connection = connection
        self.origin = getattr(AIOSQLITE_THREAD, "origin", None) or origin()
        self.running = set()

    def log(self, role, event, **details):
        if event == "begin":
            self.running.add(role)
            details["thread"] = _thread.get_native_id()
        elif role in self.running:
            self.running.remove(role)
        else:
            return
        log("%d %s" % (id(self), role), "sqlite-log", event=event, **details)

    def begin_implicit(self, sql):
        """Logs the BEGIN or COMMIT that sqlite3 is going to run before the statement."""
        self.was_in_transaction = is_in_transaction(self.connection)
        self.log("implicit", "begin", sql=sql, **self.origin)

    def end_implicit(self):
        self.log("implicit", "end")

    def begin(self, sql, parameters=()):
        self.log(
            "main", "begin", sql=valid_text(sql), **sqlite_arguments(parameters), **self.origin
        )

    def end(self, rows=None):
        self.end_implicit()
        self.log("main", "end", rows=rows)

    def __enter__(self):
        return self

    def __exit__(self, _kind, error, _traceback):
        if "implicit" in self.running:
            has_run = is_in_transaction(self.connection) != self.was_in_transaction
            self.log("implicit", "end" if has_run else "withdraw")
        if error is None or isinstance(error, StopIteration):
            self.log("main", "withdraw")
        else:
            # Exceptions have SQLite's error code only since Python 3.11.
            code = getattr(error, "sqlite_errorcode", None)
            self.log("main", "end", error={"code": code, "message": valid_text(str(error))})


def sqlite_attribute(instance, name):
    """Reads an attribute of a connection or a cursor, even if a subclass hides it.

    Returns None if this version of Python lacks the attribute, or if the connection is unusable.
    """
    sqlite3 = sys.modules["sqlite3"]
    cls = sqlite3.Cursor if isinstance(instance, sqlite3.Cursor) else sqlite3.Connection
    try:
        return getattr(cls, name).__get__(instance)
    except (AttributeError, sqlite3.Error):
        return None


def is_in_transaction(connection):
    return sqlite_attribute(connection, "in_transaction")


def has_implicit_transactions(connection):
    """Returns whether sqlite3 begins and commits transactions according to `isolation_level`.

    It does unless `autocommit` is True or False. See "Transaction control" in the documentation of
    sqlite3.
    """
    return not isinstance(sqlite_attribute(connection, "autocommit"), bool)


def log_automatic_begin(connection):
    """Logs the BEGIN that sqlite3 runs by itself if the connection has `autocommit=False`.

    It does so after connecting, and after each commit or rollback.
    """
    if sqlite_attribute(connection, "autocommit") is False:
        with SqliteCall(connection) as call:
            call.begin("BEGIN")
            call.end()


def is_checked_file(database):
    name = os.fsdecode(database)
    if name.startswith("file:"):
        from urllib.parse import parse_qsl, unquote, urlsplit

        uri = urlsplit(name)
        name = "" if ("mode", "memory") in parse_qsl(uri.query) else unquote(uri.path)
    try:
        return os.path.samefile(name, SQLITE_PATH)
    except OSError:
        return False


def sqlite_connect(original, connection, *args, **kwargs):
    original(connection, *args, **kwargs)
    IS_CHECKED[id(connection)] = is_checked_file(args[0] if args else kwargs["database"])
    if IS_CHECKED[id(connection)]:
        log_automatic_begin(connection)


def sqlite_end_transaction(original, connection, *args):
    """Wraps `commit`, `rollback`, `close` and `__exit__`. They run SQL only in a transaction."""
    name = original.__name__
    is_ignored = name != "close" and sqlite_attribute(connection, "autocommit") is True
    if is_ignored or not IS_CHECKED.get(id(connection)) or not is_in_transaction(connection):
        return original(connection, *args)
    commits = name == "commit" or (name == "__exit__" and all(each is None for each in args))
    with SqliteCall(connection) as call:
        call.begin("COMMIT" if commits else "ROLLBACK")
        result = original(connection, *args)
        call.end()
    log_automatic_begin(connection)
    return result


def sqlite_shortcut(original, connection, *args):
    """Makes `Connection.execute` and the like call the wrapped method of a new cursor."""
    return getattr(original.__objclass__.cursor(connection), original.__name__)(*args)


def implicit_statement(connection, method, sql):
    """Returns the statement that a method of a cursor runs before `sql`, if any."""
    if not has_implicit_transactions(connection):
        return None
    if method == "executescript":
        # Python 3.10 calls the method `commit`, which is logged anyway.
        return "COMMIT" if is_in_transaction(connection) and sys.version_info >= (3, 11) else None
    level = sqlite_attribute(connection, "isolation_level")
    is_write = first_keyword(sql) in ("INSERT", "UPDATE", "DELETE", "REPLACE")
    if is_write and level is not None and not is_in_transaction(connection):
        return ("BEGIN " + level).strip()
    return None


def matched_rows(cursor, earlier=0):
    """Returns the cursor's row count minus `earlier`, or None if the count is unknown.

    `earlier` is the count before the latest execution within `executemany`. The count of a
    statement that returns rows is unknown until they have been fetched.
    """
    count = sqlite_attribute(cursor, "rowcount")
    return None if count < earlier or sqlite_attribute(cursor, "description") else count - earlier


def logged_parameters(call, cursor, sql, iterator):
    """Yields the parameters of `executemany`, which asks for more after each execution."""
    call.end_implicit()
    for parameters in iterator:
        earlier = matched_rows(cursor) or 0
        call.begin(sql, parameters)
        yield parameters
        call.end(matched_rows(cursor, earlier))


def sqlite_execute(original, cursor, *args):
    """Wraps `execute`, `executemany` and `executescript`."""
    RETURNING_WRITES.pop(id(cursor), None)
    connection = sqlite_attribute(cursor, "connection")
    if not IS_CHECKED.get(id(connection)) or not args or not isinstance(args[0], str):
        return original(cursor, *args)
    sql = args[0]
    with SqliteCall(connection) as call:
        implicit = implicit_statement(connection, original.__name__, sql)
        if implicit:
            call.begin_implicit(implicit)
        if original.__name__ == "executemany" and len(args) == 2:
            call.begin(sql)
            return original(cursor, sql, logged_parameters(call, cursor, sql, iter(args[1])))
        call.begin(*args[:2])
        result = original(cursor, *args)
        call.end(matched_rows(cursor) if original.__name__ == "execute" else None)
    if sqlite_attribute(cursor, "description") and first_keyword(sql) != "SELECT":
        RETURNING_WRITES[id(cursor)] = args
    return result


def sqlite_fetch(original, cursor, *args, **kwargs):
    """Wraps the methods that fetch rows, and logs a write with RETURNING as still in progress.

    Outside a transaction, such a write commits only when its last row is fetched, so a fetch can
    wait for a lock or fail.
    """
    if id(cursor) not in RETURNING_WRITES:
        return original(cursor, *args, **kwargs)
    with SqliteCall(sqlite_attribute(cursor, "connection")) as call:
        call.begin(*RETURNING_WRITES[id(cursor)])
        return original(cursor, *args, **kwargs)


def wrap_builtin_methods(cls, wrapper, *names):
    """Makes methods of a class that is written in C call `wrapper`, with the original method first.

    CPython forbids that with a flag of the class, which this function lifts for a moment. It does
    nothing if that flag is not at the expected address, as before Python 3.10.
    """
    import ctypes
    import functools

    is_finalizing = sys.is_finalizing

    def wrapped(original):
        @functools.wraps(original)
        def method(*args, **kwargs):
            # A `__del__` may still commit when the modules that the logger needs are gone.
            if is_finalizing():
                return original(*args, **kwargs)
            try:
                return wrapper(original, *args, **kwargs)
            except Exception as error:
                # The traceback in a report should show only the frames of the program.
                while error.__traceback__ and error.__traceback__.tb_frame.f_globals is globals():
                    error.__traceback__ = error.__traceback__.tb_next
                raise

        return method

    # See `tp_flags` in "Type Objects" of the Python/C API Reference Manual.
    immutable_type = 1 << 8
    preceding_fields = 19
    offset = object.__basicsize__ + preceding_fields * ctypes.sizeof(ctypes.c_void_p)
    flags = ctypes.c_ulong.from_address(id(cls) + offset)
    if flags.value != cls.__flags__ or not flags.value & immutable_type:
        return
    flags.value &= ~immutable_type
    try:
        for name in names:
            setattr(cls, name, wrapped(getattr(cls, name)))
    finally:
        flags.value |= immutable_type


def watch_sqlite3(module):
    """Patches the classes of sqlite3 in place, so that they log their statements.

    Subclasses would not cover a program that passes its own factory, or that has imported the
    original names before a fork. A trace callback would not do either: it is not called when a
    statement ends, and it can deadlock threads that share a connection.
    """
    if sys.implementation.name != "cpython" or hasattr(module.Cursor.execute, "__wrapped__"):
        return
    executions = ("execute", "executemany", "executescript")
    fetches = ("fetchone", "fetchmany", "fetchall", "__next__", "close")
    endings = ("commit", "rollback", "close", "__exit__")
    wrap_builtin_methods(module.Cursor, sqlite_execute, *executions)
    wrap_builtin_methods(module.Cursor, sqlite_fetch, *fetches)
    wrap_builtin_methods(module.Connection, sqlite_connect, "__init__")
    wrap_builtin_methods(module.Connection, sqlite_end_transaction, *endings)
    # In earlier versions, the shortcuts look up the methods of the cursor by name.
    if sys.version_info >= (3, 11):  # noqa: UP036
        wrap_builtin_methods(module.Connection, sqlite_shortcut, *executions)


def watch_aiosqlite(module):
    original = module.Connection._execute

    async def execute(self, function, *args, **kwargs):
        awaiting = origin()

        def call():
            AIOSQLITE_THREAD.origin = awaiting
            try:
                return function(*args, **kwargs)
            finally:
                AIOSQLITE_THREAD.origin = None

        return await original(self, call)

    module.Connection._execute = execute


WATCHERS = {
    "sqlalchemy.orm.session": watch_sqlalchemy_session,
    "sqlalchemy.orm.state": watch_sqlalchemy_state,
    "asgiref.sync": watch_asgiref,
    "socket": lambda module: watch_writes(module.socket, "send", "sendall", "sendmsg"),
    "ssl": lambda module: watch_writes(module.SSLSocket, "send", "write"),
    "psycopg": watch_psycopg,
    "psycopg2": watch_psycopg2,
    "MySQLdb.connections": watch_mysqlclient,
}
if SQLITE_PATH:
    WATCHERS.update(sqlite3=watch_sqlite3, aiosqlite=watch_aiosqlite)


def watch(name, module):
    try:
        WATCHERS[name](module)
    except (AttributeError, ImportError):
        pass  # The statements of an unknown version get no location.


class Loader:
    def __init__(self, spec):
        self.spec, self.loader = spec, spec.loader

    def __getattr__(self, name):
        return getattr(self.loader, name)

    def exec_module(self, module):
        module.__loader__ = self.spec.loader = self.loader
        self.loader.exec_module(module)
        watch(self.spec.name, module)


class Finder:
    """An import hook that patches each module in `WATCHERS` when the program imports it."""

    def find_spec(self, name, path=None, target=None):
        if name not in WATCHERS:
            return None
        for finder in sys.meta_path:
            find = None if finder is self else getattr(finder, "find_spec", None)
            spec = find and find(name, path, target)
            if spec is not None:
                if hasattr(spec.loader, "exec_module"):
                    spec.loader = Loader(spec)
                return spec
        return None


def install():
    for name in WATCHERS:
        if name in sys.modules:
            watch(name, sys.modules[name])
    sys.meta_path.insert(0, Finder())


def load_hidden_module():
    """Imports the user's own `sitecustomize`, if there is one, which this module shadows."""
    sys.path[:] = [entry for entry in sys.path if os.path.abspath(entry) != DIRECTORY]
    this = sys.modules.pop(__name__)
    try:
        __import__(__name__)
    except ImportError as error:
        if error.name != __name__:
            raise
    finally:
        sys.modules.setdefault(__name__, this)


install()
if __name__ == "sitecustomize":
    load_hidden_module()
