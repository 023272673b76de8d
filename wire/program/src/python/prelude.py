"""Reports the points of a prelude to the supervisor, and repairs each fork of it; see forks.rs.

The end of each import is a point. The prelude ends when the program uses a variable that differs
between starts, or the state of the module `random`.

This module must import nothing that Python has not loaded anyway, and must work on old versions.
"""

# Old versions of Python need the quotes around annotations.
# ruff: noqa: UP037

import os
import sys

# These match the supervisor's module `prelude`.
POINT = 0x7F000000
HAS_ONLY_LOOKED = 1 << 16
DESCRIPTOR = 200
# No prelude has this many observations, so reporting them ends it.
TOO_MANY = 1000

# Loading this module starts the allocator of libffi, which reads the time for a secret, and looks
# for SELinux in /proc.
CURIOUS_MODULE = "_ctypes"


def seed_random() -> None:
    sys.modules["random"].seed()


def restart_logging() -> None:
    names = vars(sys.modules["logging"])
    time = sys.modules["time"]
    names["_startTime"] = time.time_ns() if isinstance(names["_startTime"], int) else time.time()


def identify_main_thread() -> None:
    threading = sys.modules["threading"]
    threading._main_thread._native_id = threading.get_native_id()


# These modules make one observation each when they are imported. Each entry has the name that the
# module defines with it, and the function that repeats it.
REPAIRS = {
    "random": ("_inst", seed_random),
    "logging": ("_startTime", restart_logging),
}
if sys.version_info >= (3, 8):  # noqa: UP036
    REPAIRS["threading"] = ("_main_thread", identify_main_thread)


def names_of(module: str) -> "dict[str, object]":
    """Returns the globals of a module, without importing it or triggering a lazy loader."""
    found = sys.modules.get(module)
    return vars(found) if type(found) is type(sys) else {}


class Prelude:
    replaced: "list[tuple[object, str, object, object]]"

    def __init__(self, own_variables: "list[str]") -> None:
        self.own_variables = {os.fsencode(name) for name in own_variables}
        self.has_ended = False
        self.replaced = []
        self.random_state: object = None
        self.observers = self.find_observers()
        # An observation that was made before this module was loaded is not counted.
        self.earlier = len(self.observers)

    def begin(self) -> None:
        self.has_ended = "random" in self.observers
        self.watch_variables(os.environ)
        self.watch_variables(os.environb)
        # The import system calls this function after each import. Unlike a wrapper of the import
        # itself, it is on no stack that the program could see.
        system = sys.modules["_frozen_importlib"]
        log = system._verbose_message
        find = system._find_spec

        def note_message(message: str, *arguments: object, **options: object) -> None:
            log(message, *arguments, **options)
            if message.startswith("import ") and self.replaced:
                self.reach_point(HAS_ONLY_LOOKED if arguments[0] == CURIOUS_MODULE else 0)

        def find_spec(name: str, *arguments: object, **options: object) -> object:
            if name == CURIOUS_MODULE and self.replaced:
                self.reach_point()
            return find(name, *arguments, **options)

        time = sys.modules.get("time")
        set_zone = getattr(time, "tzset", None)

        # Django calls this function, which reads the clock only to know the year.
        def tzset() -> None:
            if self.replaced:
                self.reach_point()
            if set_zone:
                set_zone()
            if self.replaced:
                self.reach_point(HAS_ONLY_LOOKED)

        if set_zone:
            self.replace(time, "tzset", tzset)
        self.replace(system, "_verbose_message", note_message)
        self.replace(system, "_find_spec", find_spec)
        self.reach_point()

    def replace(self, owner: object, name: str, value: object) -> None:
        self.replaced.append((owner, name, getattr(owner, name), value))
        setattr(owner, name, value)

    def watch_variables(self, variables: object) -> None:
        encode = vars(variables)["encodekey"]

        def note_key(key: object) -> object:
            encoded = encode(key)
            self.has_ended |= encoded in self.own_variables
            return encoded

        self.replace(variables, "encodekey", note_key)

    def find_observers(self) -> "list[str]":
        return [module for module, (name, _) in REPAIRS.items() if name in names_of(module)]

    def reach_point(self, flags: int = 0) -> None:
        self.observers += [name for name in self.find_observers() if name not in self.observers]
        if "random" in self.observers:
            state = sys.modules["random"]._inst.getstate()
            self.random_state = self.random_state or state
            self.has_ended |= state != self.random_state
        repairs = len(self.observers) - self.earlier
        if os.getpgid(POINT + flags + (TOO_MANY if self.has_ended else repairs)):
            self.repair()

    def repair(self) -> None:
        """Gives a new fork the state that a real start would have."""
        while self.replaced:
            owner, name, original, replacement = self.replaced.pop()
            # The program may have patched it too.
            if getattr(owner, name) is replacement:
                setattr(owner, name, original)
        with open(DESCRIPTOR, "rb", buffering=0) as pipe:
            for entry in pipe.read().split(b"\0")[:-1]:
                variable, _, value = entry.partition(b"=")
                os.environb[variable] = value
        for module in self.observers:
            REPAIRS[module][1]()
        os.getpgid(POINT)


Prelude(os.environ.pop("ROWLOCK_PRELUDE").split()).begin()
