"""Writing the XML of responses, and reading that of requests strictly."""

import re
from collections.abc import Mapping

from callfs.errors import BadRequest
from callfs.paths import MAX_PATH_BYTES
from callfs.web.messages import Response
from callfs.web.s3.errors import S3Error
from callfs.web.semantics.dates import rfc3339
from callfs.web.webdav import request_xml

NAMESPACE = "http://s3.amazonaws.com/doc/2006-03-01/"
DECLARATION = '<?xml version="1.0" encoding="UTF-8"?>\n'
CONTENT_TYPE = "application/xml"
MAX_VALUE_CHARACTERS = MAX_PATH_BYTES
"""The longest text in a request. A key is the longest value that has a use."""

_SPECIAL = re.compile('[&<>"\x00-\x1f\ud800-\udfff\ufffe\uffff]')
_ENTITIES = {"&": "&amp;", "<": "&lt;", ">": "&gt;", '"': "&quot;"}
_ESCAPES = {code: f"&#x{code:x};" for code in (*range(0x20), *range(0xD800, 0xE000), 0xFFFE, 0xFFFF)} | {
    ord(character): entity for character, entity in _ENTITIES.items()
}
_INTEGER = re.compile(r"[+-]?[0-9]{1,18}")


class Xml(str):
    """Text that is already XML."""

    __slots__ = ()


Content = Xml | str | int | bool | None


def escape(text: str) -> str:
    """Escape text. As Amazon does, this uses references even for the characters that XML 1.0 forbids."""
    return text.translate(_ESCAPES) if _SPECIAL.search(text) else text


def element(name: str, *children: Content) -> Xml:
    """Return an element. Children that are ``None`` are omitted, and so is an element with only that child."""
    return Xml("" if children == (None,) else f"<{name}>{_join(children)}</{name}>")


def _join(children: tuple[Content, ...]) -> str:
    return "".join(
        [
            child if type(child) is Xml else escape(child) if isinstance(child, str) else str(child).lower()
            for child in children
            if child is not None
        ]
    )


def timestamp(at: int) -> str:
    """Format a timestamp with milliseconds, such as ``2026-01-31T08:15:00.000Z``."""
    return rfc3339(at)[:-4] + "Z"


def xml_response(name: str, *children: Content, headers: Mapping[str, str] | None = None) -> Response:
    """Return a response whose document has a root element with this name and these children."""
    body = f'{DECLARATION}<{name} xmlns="{NAMESPACE}">{_join(children)}</{name}>'
    return Response(headers={"Content-Type": CONTENT_TYPE, **(headers or {})}, body=body.encode())


def error_response(error: S3Error, request_id: str) -> Response:
    """Return the response for an error. Its root has no namespace, because some clients require that."""
    fields = {"Code": error.s3_code, "Message": error.message, **error.fields, "RequestId": request_id}
    root = element("Error", *(element(name, _printable(str(value))) for name, value in fields.items()))
    headers = {"Content-Type": CONTENT_TYPE, **error.headers}
    return Response(status=error.status, headers=headers, body=(DECLARATION + root).encode())


def _printable(text: str) -> str:
    """Replace the characters that would keep a client from parsing an error."""
    return _SPECIAL.sub(lambda match: match[0] if match[0] in '&<>"\n\t' else "\ufffd", text)


def malformed(reason: str) -> S3Error:
    """Return the error for a request document that does not follow its schema."""
    return S3Error("MalformedXML", f"the XML is not valid for this operation: {reason}")


class Node:
    """
    An element of a request. Namespaces are ignored, because clients differ. The methods raise ``MalformedXML``.

    :ivar value: the element's own text.
    """

    def __init__(self, source: request_xml.Element) -> None:
        self.name = request_xml.split_name(source.name)[1]
        self.value = source.text()
        self.attributes = source.attributes
        self.nodes = [Node(each) for each in source.elements()]

    def only(self, *names: str) -> Node:
        """Check that all children have one of these names, and return this node."""
        for node in self.nodes:
            if node.name not in names:
                raise malformed(f"{self.name} cannot contain {node.name[:64]}")
        return self

    def children(self, name: str) -> list[Node]:
        """Return the children with a name."""
        return [node for node in self.nodes if node.name == name]

    def child(self, name: str) -> Node | None:
        """Return the only child with a name, or ``None``."""
        found = self.children(name)
        if len(found) > 1:
            raise malformed(f"{self.name} has more than one {name}")
        return found[0] if found else None

    def required(self, name: str) -> Node:
        """Return the only child with a name."""
        if (node := self.child(name)) is None:
            raise malformed(f"{self.name} needs {name}")
        return node

    def text(self, name: str) -> str | None:
        """Return the exact text of a child, or ``None``."""
        node = self.child(name)
        return None if node is None else node.only().value

    def integer(self, name: str) -> int | None:
        """Return the number in a child, or ``None``."""
        text = self.text(name)
        if text is not None and _INTEGER.fullmatch(text.strip()) is None:
            raise malformed(f"{name} must be an integer")
        return None if text is None else int(text)

    def boolean(self, name: str) -> bool | None:
        """Return the truth value in a child, or ``None``."""
        text = self.text(name)
        if text is not None and text.strip().lower() not in ("true", "false"):
            raise malformed(f"{name} must be true or false")
        return None if text is None else text.strip().lower() == "true"


def parse(data: bytes, root_name: str, max_elements: int = request_xml.MAX_ELEMENTS) -> Node:
    """Parse a request document with the limits of :mod:`callfs.web.webdav.request_xml`."""
    try:
        root = Node(request_xml.parse(data, max_elements, MAX_VALUE_CHARACTERS))
    except BadRequest as error:
        raise malformed(error.message) from None
    if root.name != root_name:
        raise malformed(f"the root element must be {root_name}")
    return root
