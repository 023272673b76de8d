"""Makes a forked child read its clocks through system calls, so that Rowlock can control them.

The C library reads the clocks through the vDSO, without entering the kernel, where Rowlock could
intercept the call. Rowlock hides the vDSO from a program that it starts, but a fork has inherited
the addresses of its functions. So the child overwrites its own copy of these functions. This is
specific to Linux; see vdso(7) and elf(5).
"""

import ctypes
import mmap
import os
import struct

from rowlock import _arch

_AT_SYSINFO_EHDR = 33
_SHT_DYNSYM = 11
_CODE = mmap.PROT_READ | mmap.PROT_EXEC

_FUNCTIONS = ["clock_gettime", "gettimeofday", "time", "getrandom"]

# The fields that are needed of Elf64_Ehdr, Elf64_Phdr, Elf64_Shdr and Elf64_Sym.
_HEADER = struct.Struct("32xQQ12xH2x")  # e_phoff, e_shoff, e_shnum
_SEGMENT = struct.Struct("16xQ32x")  # p_vaddr
_SECTION = struct.Struct("4xI16xQQI20x")  # sh_type, sh_offset, sh_size, sh_link
_SYMBOL = struct.Struct("I4xQ8x")  # st_name, st_value


def bypass() -> None:
    """Overwrites the vDSO's functions for time and randomness with real system calls.

    This affects only the current process.
    """
    getauxval = ctypes.CDLL(None).getauxval
    getauxval.argtypes, getauxval.restype = [ctypes.c_ulong], ctypes.c_ulong
    if not (base := getauxval(_AT_SYSINFO_EHDR)):
        return
    try:
        try:
            _overwrite(base)
        except OSError:
            # A kernel with `proc_mem.force_override=ptrace` or `never` writes only to writable
            # pages. This is not the first attempt, because other systems forbid writable code.
            _protect(base, _CODE | mmap.PROT_WRITE)
            _overwrite(base)
            _protect(base, _CODE)
    except OSError as error:
        raise OSError(
            f"cannot control the clock of the function ({error}); run the check on a system that "
            "lets a process write to /proc/self/mem"
        ) from None


def _overwrite(base: int) -> None:
    # Unlike a direct store, a write to this file also updates the instruction cache of ARM64.
    with open("/proc/self/mem", "r+b", buffering=0) as memory:
        symbols = _symbols(base)
        for name in _FUNCTIONS:
            if address := symbols.get((_arch.VDSO_PREFIX + name).encode()):
                os.pwrite(memory.fileno(), _arch.calling_code(name), address)


def _protect(base: int, protection: int) -> None:
    """Sets the protection of the whole mapping at `base`, which the kernel refuses to split."""
    with open("/proc/self/maps", "rb") as mappings:
        ranges = (line.split()[0].split(b"-") for line in mappings)
        end = next(int(end, 16) for start, end in ranges if int(start, 16) == base)
    mprotect = ctypes.CDLL(None, use_errno=True).mprotect
    if mprotect(ctypes.c_void_p(base), ctypes.c_size_t(end - base), protection) != 0:
        raise OSError(ctypes.get_errno(), os.strerror(ctypes.get_errno()))


def _symbols(base: int) -> dict[bytes, int]:
    def read(layout: struct.Struct, offset: int, count: int = 1) -> list[tuple[int, ...]]:
        return list(layout.iter_unpack(ctypes.string_at(base + offset, layout.size * count)))

    [(segments_offset, sections_offset, count)] = read(_HEADER, 0)
    [(origin,)] = read(_SEGMENT, segments_offset)
    sections = read(_SECTION, sections_offset, count)
    return {
        ctypes.string_at(base + sections[link][1] + name): base + value - origin
        for kind, offset, size, link in sections
        if kind == _SHT_DYNSYM
        for name, value in read(_SYMBOL, offset, size // _SYMBOL.size)
    }
