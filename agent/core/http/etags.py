"""Compares entity tags (RFC 9110 section 8.8.3)."""


def is_etag_listed(value: bytes, etag: bytes, *, weak: bool) -> bool:
    if not etag or (not weak and etag.startswith(b"W/")):
        return False
    wanted = _opaque(etag)
    at = 0
    while at < len(value):
        start = value.find(b'"', at)
        if start < 0:
            break
        end = value.find(b'"', start + 1)
        if end < 0:
            break
        is_weak = value[max(start - 2, 0) : start] == b"W/"
        if value[start : end + 1] == wanted and (weak or not is_weak):
            return True
        at = end + 1
    # Unquoted tags are invalid but occur in practice, so compare them literally.
    return b'"' not in value and wanted in [member.strip() for member in value.split(b",")]


def _opaque(etag: bytes) -> bytes:
    return etag[2:] if etag.startswith(b"W/") else etag
