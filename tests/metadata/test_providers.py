"""No metadata store escapes the contract suite."""

from __future__ import annotations

import callfs.metadata
import tests.metadata
from callfs.metadata.interfaces import IMetadataStore
from tests.contract.metadata import MetadataContract
from tests.contract.metadata_contents import ContentContract
from tests.contract.metadata_links import LinkTermsContract
from tests.contract.metadata_shards import ShardContract, ShardRepairContract
from tests.support.providers import held_to, providers


def test_every_provider_is_bound() -> None:
    """Each class that says it is a metadata store has a test class that binds the contract to it."""
    found = providers(callfs.metadata, IMetadataStore)
    assert found
    assert found == held_to(MetadataContract, tests.metadata)


def test_every_keeper_of_contents_is_bound() -> None:
    """Each store that says it keeps the bytes of small files is held to that part of the contract, too."""
    keepers = {
        cls for cls in providers(callfs.metadata, IMetadataStore) if getattr(cls, "supports_inline_content", False)
    }
    assert keepers
    assert keepers == held_to(ContentContract, tests.metadata)


def test_every_keeper_of_shards_is_bound() -> None:
    """Each store that says it keeps files in shards is held to that part of the contract, too."""
    keepers = {cls for cls in providers(callfs.metadata, IMetadataStore) if getattr(cls, "supports_shards", False)}
    assert keepers
    assert keepers == held_to(ShardContract, tests.metadata)


def test_every_queue_of_repairs_is_bound() -> None:
    """Each store that says it queues the making of lost shards is held to that part of the contract, too."""
    found = {
        cls for cls in providers(callfs.metadata, IMetadataStore) if getattr(cls, "supports_repair_queue", False)
    }
    assert found
    assert found == held_to(ShardRepairContract, tests.metadata)


def test_every_keeper_of_link_terms_is_bound() -> None:
    """Each store that says that links can have terms is held to that part of the contract, too."""
    found = {
        cls for cls in providers(callfs.metadata, IMetadataStore) if getattr(cls, "supports_link_terms", False)
    }
    assert found
    assert found == held_to(LinkTermsContract, tests.metadata)
