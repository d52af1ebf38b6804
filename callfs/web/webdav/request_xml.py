"""
Parsing of XML request bodies, and serialization of the elements that are stored.

Names use Clark notation, ``{namespace}name``. Any document type declaration is rejected. WebDAV never needs one,
and the known entity expansion and external entity attacks all do.
"""

from collections.abc import Iterator, Mapping
from dataclasses import dataclass, field
from xml.parsers import expat  # nosec B407
from xml.sax.saxutils import escape, quoteattr  # nosec B406

from callfs.errors import BadRequest

MAX_XML_BYTES = 1024 * 1024
MAX_DEPTH = 32
MAX_ELEMENTS = 1000
MAX_ATTRIBUTES = 2000
MAX_TAG_BYTES = 64 * 1024
"""The size up to which a tag or comment is always accepted. Expat builds all attributes before it reports a tag."""
MAX_NAMESPACE_BYTES = 256 * 1024
"""The maximum size of the longest namespace times the number of names, each of which may repeat it."""
_TEXT_ENTITIES = {"\r": "&#13;"}  # a parser would turn a literal carriage return into a line feed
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


class _LimitChecker:
    """A check of the limits on the document as written. Expat expands namespaces before a handler could object."""

    def __init__(self, max_elements: int, max_text: int) -> None:
        self._max_elements = max_elements
        self._max_text = max_text
        self._text_lengths: list[int] = []  # of each open element
        # A longer document has the usual namespace on each of its elements.
        self._max_namespace_bytes = MAX_NAMESPACE_BYTES * max(1, max_elements // (4 * MAX_ELEMENTS))
        self._elements = self._attributes = self._prefixed = self._longest_namespace = 0

    def start(self, _name: str, attributes: dict[str, str]) -> None:
        self._text_lengths.append(0)
        self._elements += 1
        self._attributes += len(attributes)
        depth = len(self._text_lengths)
        if self._elements > self._max_elements or self._attributes > MAX_ATTRIBUTES or depth > MAX_DEPTH:
            raise BadRequest(
                f"the XML has more than {self._max_elements} elements, "
                f"{MAX_ATTRIBUTES} attributes or {MAX_DEPTH} levels"
            )
        for key, value in attributes.items():
            if key.partition(":")[0] == "xmlns":
                self._longest_namespace = max(self._longest_namespace, len(quoteattr(value).encode()))
            elif ":" in key:
                self._prefixed += 1
        if self._longest_namespace * (self._elements + self._prefixed) > self._max_namespace_bytes:
            raise BadRequest("the XML has too many names for the length of its namespaces; send fewer properties")

    def end(self, _name: str) -> None:
        self._text_lengths.pop()

    def text(self, text: str) -> None:
        # The indentation of the root's many children adds up, and is not a value.
        if len(self._text_lengths) > 1 or not text.isspace():
            self._text_lengths[-1] += len(text)
        if self._text_lengths[-1] > self._max_text:
            raise BadRequest(f"the XML has a value of more than {self._max_text} characters")

    def scan(self, data: bytes) -> None:
        scanner = expat.ParserCreate()
        scanner.buffer_text = True
        scanner.StartElementHandler = self.start
        scanner.EndElementHandler = self.end
        scanner.CharacterDataHandler = self.text
        scanner.StartDoctypeDeclHandler = self.document_type
        for start in range(0, len(data), MAX_TAG_BYTES):
            # Expat may look at an incomplete tag again only when its buffer has doubled.
            if start - scanner.CurrentByteIndex > 2 * MAX_TAG_BYTES:
                raise BadRequest(f"the XML has a tag of more than {MAX_TAG_BYTES} bytes")
            scanner.Parse(data[start : start + MAX_TAG_BYTES], False)
        scanner.Parse(b"", True)

    @staticmethod
    def document_type(*_: object) -> None:
        raise BadRequest("the XML has a document type declaration, which is not allowed")


class _TreeBuilder:
    """A builder that turns expat events into a tree of elements."""

    def __init__(self) -> None:
        self.root: Element | None = None
        self._open: list[Element] = []

    def start(self, name: str, attributes: dict[str, str]) -> None:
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


def parse(data: bytes, max_elements: int = MAX_ELEMENTS, max_text: int = MAX_XML_BYTES) -> Element:
    """
    Parse an XML document.

    :param max_text: the maximum number of characters in the text of one element.
    :raises BadRequest: the document is not well-formed, has a document type declaration, or exceeds a limit.
    """
    builder = _TreeBuilder()
    try:
        _LimitChecker(max_elements, max_text).scan(data)
        parser = expat.ParserCreate(namespace_separator=_SEPARATOR)
        parser.buffer_text = True
        parser.StartElementHandler = builder.start
        parser.EndElementHandler = builder.end
        parser.CharacterDataHandler = builder.text
        parser.Parse(data, True)
    except expat.ExpatError as error:
        raise BadRequest(f"the body isn't XML: {error}") from None
    except LookupError, ValueError:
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
    parts += (
        escape(each, _TEXT_ENTITIES) if isinstance(each, str) else write(each, namespace)
        for each in element.content
    )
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
