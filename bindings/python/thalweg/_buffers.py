"""The bytes of arrays and other buffers. A buffer whose memory is not its data is refused."""

import re
from typing import Any

#: In the formats of PEP 3118: a field's name, an object or pointer, one number, and wide characters.
_NAME = re.compile(r":[^:]*:")
_ADDRESS = re.compile(r"[OPz&X]|Z(?![fdg])")
_NUMBER = re.compile(r"[@=<>!]?Z?[?bBhHiIlLqQnNefdg]")
_WIDE_TEXT = re.compile(r"[@=<>!]?\d*[uw]")


class NotABufferError(TypeError):
    """The object is not bytes-like at all."""


def to_bytes(data: Any) -> bytes:
    """The items of a buffer in row-major order, also if it is not contiguous."""
    kind = type(data).__name__
    # NumPy makes no buffer of its variable-width strings.
    view = None if _has_objects(data) else _view(data)
    if view is None or _has_addresses(view):
        raise TypeError(
            f"this {kind} holds the addresses of its items, not their data: encode it first, or to append "
            "each item as a record, write append(*items)"
        )
    if _WIDE_TEXT.fullmatch(view.format):
        raise TypeError(
            f"this {kind} holds text that is not UTF-8: convert it to str, or to append each item as a "
            "record, write append(*items)"
        )
    if _is_number(data, view):
        raise TypeError(f"a record holds bytes or str, not a single {kind}: encode it first")
    if hasattr(data, "filled") and hasattr(data, "mask") and 1 in memoryview(data.mask).tobytes():
        raise TypeError(f"this {kind} would lose its mask: use its method filled() first")
    return view.tobytes()


def _view(data: Any) -> memoryview:
    try:
        # `bytes(3)` would be three zeros, and not an error.
        return memoryview(data)
    except TypeError:
        kind = type(data).__name__
        raise NotABufferError(f"a record holds bytes or str, not {kind}: encode it first") from None


def _has_objects(array: object) -> bool:
    return bool(getattr(getattr(array, "dtype", None), "hasobject", False))


def _has_addresses(view: memoryview) -> bool:
    # A format omits the fields that a NumPy view hides, and those of packed, derived and union ctypes.
    owner = type(view.obj)
    if hasattr(owner, "_fields_") or hasattr(owner, "_length_"):
        return _has_pointers(owner)
    return _has_objects(view.obj) or _ADDRESS.search(_NAME.sub("", view.format)) is not None


def _has_pointers(ctype: Any) -> bool:
    if hasattr(ctype, "_length_"):
        return _has_pointers(ctype._type_)
    if hasattr(ctype, "_fields_"):
        fields = (field for base in ctype.__mro__ for field in vars(base).get("_fields_", ()))
        return any(_has_pointers(field[1]) for field in fields)
    code = getattr(ctype, "_type_", None)
    return not isinstance(code, str) or code in "OPzZ"


def _is_number(data: Any, view: memoryview) -> bool:
    if hasattr(data, "dtype"):
        # The buffer of a single date or duration looks like eight bytes.
        return getattr(data, "ndim", None) == 0 and getattr(data.dtype, "kind", "V") in "biufcmM"
    return view.ndim == 0 and not hasattr(view.obj, "_fields_") and _NUMBER.fullmatch(view.format) is not None
