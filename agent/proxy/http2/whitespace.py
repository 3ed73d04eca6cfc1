"""Makes libnghttp2 accept field values that begin or end with a space.

RFC 9113 forbids them, but gRPC libraries send and accept them: "not found: " is an ordinary status text. libnghttp2 has an option for this,
which ngh2 0.3.0 does not expose, so this module sets the option's bit in the native session. With any other release, if the layout is
not the expected one, or if the engine's self-test shows no effect, nothing is changed, and such a stream is reset.
"""

import ctypes
import sys
from functools import cache
from typing import Any, Final

_OPTION_BIT: Final = 0x40
"""NGHTTP2_OPTMASK_NO_RFC9113_LEADING_AND_TRAILING_WS_VALIDATION"""
_EXPECTED_BIT: Final = 0x1
"""NGHTTP2_OPTMASK_NO_AUTO_WINDOW_UPDATE"""
_OPTIONS_MAX: Final = 0xFF
_POINTER_BYTES: Final = ctypes.sizeof(ctypes.c_void_p)
_SESSION_WORDS_MAX: Final = 1024


def allow_outer_whitespace(engine: Any) -> None:
    """`engine` is an `ngh2.Connection` without streams or automatic window updates."""
    flags_at = _flags_offset()
    if not flags_at or type(engine).__basicsize__ < object.__basicsize__ + 4 * _POINTER_BYTES:
        return
    fields = id(engine) + object.__basicsize__ + _POINTER_BYTES  # after Cython's method table: role, config, session
    if (_pointer(fields, 0), _pointer(fields, 1)) != (id(engine.role), id(engine.config)) or not _pointer(fields, 2):
        return
    options = ctypes.c_uint32.from_address(_pointer(fields, 2) + flags_at)
    if options.value & _EXPECTED_BIT and options.value <= _OPTIONS_MAX:
        options.value |= _OPTION_BIT


def _pointer(address: int, index: int) -> int:
    return ctypes.c_size_t.from_address(address + index * _POINTER_BYTES).value


@cache
def _flags_offset() -> int:
    """Where a session keeps its options, or 0. Compares two sessions, made through the C API with and without the option."""
    if sys.implementation.name != "cpython" or getattr(sys.modules["ngh2"], "__version__", "") != "0.3.0":
        return 0
    strict, lenient, callbacks, option = ctypes.c_void_p(), ctypes.c_void_p(), ctypes.c_void_p(), ctypes.c_void_p()
    try:
        library = ctypes.CDLL(sys.modules["ngh2._core"].__file__)
        if library.nghttp2_session_callbacks_new(ctypes.byref(callbacks)) or library.nghttp2_option_new(ctypes.byref(option)):
            return 0
        library.nghttp2_session_client_new2(ctypes.byref(strict), callbacks, None, option)
        library.nghttp2_option_set_no_rfc9113_leading_and_trailing_ws_validation(option, 1)
        library.nghttp2_session_client_new2(ctypes.byref(lenient), callbacks, None, option)
    except OSError, AttributeError, KeyError:  # a build that hides these symbols
        return 0
    found = 0
    if strict.value and lenient.value:
        for offset in range(0, 4 * _SESSION_WORDS_MAX, 4):
            without, with_option = (ctypes.c_uint32.from_address(base + offset).value for base in (strict.value, lenient.value))
            if without == 0 and with_option == _OPTION_BIT:
                found = offset
                break
    library.nghttp2_session_del(strict)
    library.nghttp2_session_del(lenient)
    library.nghttp2_option_del(option)
    library.nghttp2_session_callbacks_del(callbacks)
    return found
