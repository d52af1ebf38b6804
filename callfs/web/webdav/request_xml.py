"""
Parsing of XML request bodies, and serialization of the elements that are stored.

Names use Clark notation, ``{namespace}name``. Any document type declaration is rejected. WebDAV never needs one,
and the known entity expansion and external entity attacks all do.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from xml.parsers import expat  # nosec B407
from xml.sax.saxutils import escape, quoteattr  # nosec B406

from callfs.errors import BadRequest

MAX_XML_BYTES = 1024 * 1024
MAX_DEPTH = 32
MAX_ELEMENTS = 1000
_SEPARATOR = " "
XML_NAMESPACE = "http://www.w3.org/XML/1998/namespace"


@dataclass(slots=True)
class Element:
    """
    An XML element.

    :param content: the text and child elements, in document order.
    """

    name: str
    attributes: Mapping[str, str] = field(default_factory=dict)
    content: list[str | Element] = field(default_factory=list)

    def elements(self) -> Iterator[Element]:
        """Iterate over the child elements."""
        return (each for each in self.content if isinstance(each, Element))

    def first(self, name: str) -> Element | None:
        """Return the first child element with the given name, or ``None``."""
        return next((each for each in self.elements() if each.name == name), None)

    def text(self) -> str:
        """Return the element's own text, excluding that of its children."""
        return "".join(each for each in self.content if isinstance(each, str))


class _TreeBuilder:
    """A builder that turns expat events into a tree of elements."""

    def __init__(self) -> None:
        self.root: Element | None = None
        self._open: list[Element] = []
        self._count = 0

    def start(self, name: str, attributes: dict[str, str]) -> None:
        self._count += 1
        if self._count > MAX_ELEMENTS or len(self._open) >= MAX_DEPTH:
            raise BadRequest(f"the XML has more than {MAX_ELEMENTS} elements, or more than {MAX_DEPTH} levels")
        element = Element(_clark(name), {_clark(key): value for key, value in attributes.items()})
        if self._open:
            self._open[-1].content.append(element)
        else:
            self.root = element
        self._open.append(element)

    def end(self, _name: str) -> None:
        self._open.pop()

    def text(self, text: str) -> None:
        self._open[-1].content.append(text)

    @staticmethod
    def document_type(*_: object) -> None:
        raise BadRequest("the XML has a document type declaration, which is not allowed")


def parse(data: bytes) -> Element:
    """
    Parse an XML document.

    :raises BadRequest: the document is not well-formed, has a document type declaration, or exceeds a limit.
    """
    builder = _TreeBuilder()
    parser = expat.ParserCreate(namespace_separator=_SEPARATOR)
    parser.buffer_text = True
    parser.StartElementHandler = builder.start
    parser.EndElementHandler = builder.end
    parser.CharacterDataHandler = builder.text
    parser.StartDoctypeDeclHandler = builder.document_type
    try:
        parser.Parse(data, True)
    except expat.ExpatError as error:
        raise BadRequest(f"the body isn't XML: {error}") from None
    except (LookupError, ValueError):
        raise BadRequest("the body isn't XML: unknown encoding") from None
    assert builder.root is not None
    return builder.root


def write(element: Element, default_namespace: str = "") -> str:
    """
    Serialize an element with the namespace declarations that it needs.

    :param default_namespace: the default namespace in effect where the element will appear.
    """
    namespace, name = split_name(element.name)
    if namespace == XML_NAMESPACE:
        # The xml prefix is predeclared, and no other prefix may be bound to its namespace.
        name, namespace = f"xml:{name}", default_namespace
    parts = [f"<{name}"]
    if namespace != default_namespace:
        parts.append(f" xmlns={quoteattr(namespace)}")
    for position, (key, value) in enumerate(element.attributes.items()):
        attribute_namespace, attribute = split_name(key)
        if attribute_namespace == XML_NAMESPACE:
            attribute = f"xml:{attribute}"
        elif attribute_namespace:
            parts.append(f" xmlns:a{position}={quoteattr(attribute_namespace)}")
            attribute = f"a{position}:{attribute}"
        parts.append(f" {attribute}={quoteattr(value)}")
    parts.append(">")
    parts += (escape(each) if isinstance(each, str) else write(each, namespace) for each in element.content)
    parts.append(f"</{name}>")
    return "".join(parts)


def split_name(name: str) -> tuple[str, str]:
    """Split a name into its namespace, which may be empty, and its local name."""
    if not name.startswith("{"):
        return "", name
    namespace, _, local = name[1:].rpartition("}")
    return namespace, local


def _clark(name: str) -> str:
    namespace, _, local = name.rpartition(_SEPARATOR)
    return f"{{{namespace}}}{local}" if namespace else local
