"""Decoding of small JSON request bodies, and rejection of unexpected bodies and multipart forms."""

from typing import Any, ClassVar

import msgspec
from msgspec import inspect

from callfs.errors import BadRequest, PayloadTooLarge, UnsupportedMediaType
from callfs.web.messages import Request
from callfs.web.schemas import bare, rule_of


class JsonBody(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """
    The base class of JSON request bodies.

    :cvar max_bytes: the size above which the body is refused with 413.
    """

    max_bytes: ClassVar[int] = 64 * 1024


async def read_json[B: JsonBody](request: Request, body_type: type[B], default: B | None = None) -> B:
    """
    Read a request's body, and :func:`decode` it.

    :param default: the result for an empty body, which is otherwise an error.
    """
    raw = await request.body.read(body_type.max_bytes)
    return decode(raw, body_type) if raw or default is None else default


def decode[T: msgspec.Struct](raw: bytes, struct_type: type[T]) -> T:
    """
    Decode a JSON object in UTF-8 into an instance of ``struct_type``.

    :raises BadRequest: the body is not a JSON object, or a field is missing, unknown or invalid. The message
        lists the unknown fields.
    """
    try:
        text = raw.decode("utf-8-sig")
    except UnicodeDecodeError:
        raise BadRequest("the body isn't JSON: it isn't valid UTF-8; send it as UTF-8") from None
    if not text.strip(" \t\r\n"):
        raise BadRequest("the body is empty; a JSON object is expected")
    _reject_unknown_fields(_decode_json(text, dict[str, msgspec.Raw]), struct_type)
    value: T = _decode_json(text, struct_type)
    return value


def _decode_json(text: str, struct_type: Any) -> Any:
    try:
        return msgspec.json.decode(text, type=struct_type)
    except msgspec.ValidationError as error:
        raise BadRequest(_explain(str(error), struct_type)) from None
    except msgspec.DecodeError as error:
        raise BadRequest(f"the body isn't JSON: {error}") from None
    except RecursionError:
        raise BadRequest("the JSON body is nested too deeply") from None


def _explain(error: str, struct_type: Any) -> str:
    """Return the message for a validation error, with the whole rule of the field if it has one."""
    name = error.rpartition(" - at `$.")[2].removesuffix("`")
    info = inspect.type_info(struct_type)
    for part in name.split("."):
        fields = {field.encode_name: field.type for field in getattr(info, "fields", ())}
        info = bare(fields.get(part, inspect.AnyType()))
    if isinstance(info, inspect.StructType):
        error += f"; the valid fields are {', '.join(field.encode_name for field in info.fields)}"
    rule = rule_of(info)
    return f"invalid JSON body: {error}" if rule is None else f"{name} must be {rule}"


def _reject_unknown_fields(found: dict[str, Any], struct_type: type[msgspec.Struct]) -> None:
    known = [field.encode_name for field in msgspec.structs.fields(struct_type)]
    unknown = sorted(set(found) - set(known))
    if unknown:
        shown = ", ".join(f"'{name[:64]}'" for name in unknown[:10])
        raise BadRequest(f"the JSON body has unknown fields: {shown}; the valid fields are {', '.join(known)}")


async def reject_body(request: Request, reason: str = "this request takes no body") -> None:
    """
    Check that the request has no body.

    :raises BadRequest: the request has a body. ``reason`` is used as the message.
    """
    if not await has_empty_body(request):
        raise BadRequest(reason)


async def has_empty_body(request: Request) -> bool:
    """Return whether the request has no content. A chunked body is read to find out, and can't be read again."""
    if request.body.declared_length is not None:
        return request.body.declared_length == 0
    try:
        await request.body.read(0)
    except PayloadTooLarge:
        return False
    return True


def reject_form(request: Request) -> None:
    """
    Reject a ``multipart/form-data`` body before reading any of it.

    :raises UnsupportedMediaType: the body is a form. Storing it verbatim would put the form's boundaries and
        headers into the file.
    """
    media_type = (request.header("content-type") or "").partition(";")[0].strip().lower()
    if media_type == "multipart/form-data" and request.body.declared_length != 0:
        raise UnsupportedMediaType(
            "multipart forms are not supported: send the raw file content as the body, as curl -T FILE, "
            "requests.put(url, data=file) and fetch(url, {method: 'PUT', body: file}) do"
        )
