"""No metadata store escapes the contract suite."""

import pytest

import callfs.metadata
import tests.metadata
from callfs.metadata.interfaces import IMetadataStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_shards import ShardContract
from tests.support.providers import held_to, providers


@pytest.mark.parametrize("contract", [MetadataContract, ContentContract, ShardContract, LinkTermsContract])
def test_every_provider_is_bound(contract):
    """Each metadata store has a test class that binds each part of the contract to it."""
    found = providers(callfs.metadata, IMetadataStore)
    assert found
    assert found == held_to(contract, tests.metadata)
