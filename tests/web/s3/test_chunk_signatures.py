"""Each chunk of a signed body is verified when it ends."""

import pytest

from callfs.web.s3.auth.chunked import ChunkDecoder, SignatureChain
from callfs.web.s3.auth.claims import Scope
from callfs.web.s3.errors import S3Error


def test_a_wrong_signature_is_refused_before_the_next_chunk():
    chain = SignatureChain("secret", Scope("20260131/us-east-1/s3/aws4_request", "20260131T081500Z"), "seed")
    with pytest.raises(S3Error, match="does not match"):
        ChunkDecoder(None, chain, None).feed(b"1;chunk-signature=" + b"0" * 64 + b"\r\na\r\n")
