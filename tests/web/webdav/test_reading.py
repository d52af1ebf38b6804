"""What requests of WebDAV say: their XML, If, Destination, and names in several spellings."""

import contextlib

import pytest
from hypothesis import given
from hypothesis import strategies as st

from callfs.errors import BadRequest
from callfs.web.webdav import if_header, names, request_xml
from callfs.web.webdav.if_header import Condition, ConditionList, ResourceState
from callfs.web.webdav.request_xml import Element, parse, write

TOKEN = "urn:uuid:00000000-0000-4000-8000-000000000000"


class TestXml:
    def test_namespaces(self) -> None:
        """Names have their namespace, whatever the prefix; what is written again says the same."""
        text = '<p:a xmlns:p="urn:x"><b xmlns="" p:c="1" d="2">&lt;ä&gt;</b>tail</p:a>'
        found = parse(text.encode())
        inner = Element("b", {"{urn:x}c": "1", "d": "2"}, ["<ä>"])
        assert found == Element("{urn:x}a", {}, [inner, "tail"])
        assert parse(write(found).encode()) == found

    @pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16", "latin-1"])
    def test_encodings(self, encoding: str) -> None:
        """A document is read in the encodings that every parser knows."""
        name = {"latin-1": "iso-8859-1", "utf-8-sig": "utf-8"}.get(encoding, encoding)
        assert parse(f'<?xml version="1.0" encoding="{name}"?><a>ä</a>'.encode(encoding)).text() == "ä"

    def test_outdated_declaration(self) -> None:
        """A document that an editor converted without its declaration is refused for its encoding."""
        with pytest.raises(BadRequest, match="encoding"):
            parse('<?xml version="1.0" encoding="utf-8"?><a>ä</a>'.encode("utf-16"))

    @pytest.mark.parametrize(
        "text",
        [
            "",
            "<a>",
            "<a/><b/>",
            '<a xmlns:p=""/>',
            "<p:a/>",
            '<?xml version="1.0" encoding="no-such"?><a/>',
            '<!DOCTYPE a [<!ENTITY x "y">]><a>&x;</a>',
            '<!DOCTYPE a SYSTEM "file:///etc/passwd"><a/>',
            "<a>" * 33 + "</a>" * 33,
            "<a>" + "<b/>" * 1000 + "</a>",
            pytest.param("<a " + " ".join(f'b{number}=""' for number in range(2001)) + "/>", id="attributes"),
        ],
    )
    def test_refused(self, text: str) -> None:
        """What isn't XML, has a document type, or is over a limit."""
        with pytest.raises(BadRequest):
            parse(text.encode())

    @given(st.binary(max_size=60))
    def test_anything(self, data: bytes) -> None:
        """Nothing but a refusal escapes."""
        with contextlib.suppress(BadRequest):
            parse(b"<a>" + data + b"</a>")


class TestIf:
    def test_lists(self) -> None:
        """Lists are about the request's own URL, or the one before them; tokens also come without brackets."""
        found = if_header.parse(f'(<{TOKEN}> ["e"]) (Not <DAV:no-lock>) </dav/x> ({TOKEN})')
        assert found == (
            ConditionList("", (Condition(False, token=TOKEN), Condition(False, etag='"e"'))),
            ConditionList("", (Condition(True, token="DAV:no-lock"),)),
            ConditionList("/dav/x", (Condition(False, token=TOKEN),)),
        )

    @pytest.mark.parametrize("text", ["", "x", "()", "(", '("e")', '(["e"]', "(Not)", "<u>", '(["e"]) x'])
    def test_refused(self, text: str) -> None:
        """A header that can't be understood is no excuse to write."""
        with pytest.raises(BadRequest):
            if_header.parse(text)

    @pytest.mark.parametrize(
        ("text", "outcome"),
        [
            (f"(<{TOKEN}>)", True),
            (f'(<{TOKEN}> ["old"])', False),
            (f'(<{TOKEN}> ["old"]) (["new"])', True),
            ("(Not <DAV:no-lock>)", True),
            (f"(Not <{TOKEN}>)", False),
            ('</dav/gone> (["new"])', False),
        ],
    )
    def test_outcome(self, text: str, outcome: bool) -> None:
        """One list has to hold as a whole."""
        states = {"": ResourceState('"new"', frozenset((TOKEN,))), "/dav/gone": ResourceState(None)}
        assert if_header.holds(if_header.parse(text), states) is outcome


def test_spellings() -> None:
    """A name is looked for as it came, composed, and decomposed."""
    composed, decomposed = "/\u00e4", "/a\u0308"
    assert list(names.normalization_variants("/a")) == ["/a"]
    assert list(names.normalization_variants(composed)) == [composed, decomposed]
    assert list(names.normalization_variants(decomposed)) == [decomposed, composed]


def test_names_of_properties() -> None:
    """A name is split at the end of its namespace, which may have braces itself."""
    assert request_xml.split_name("{urn:{x}}name") == ("urn:{x}", "name")
    assert request_xml.split_name("name") == ("", "name")
