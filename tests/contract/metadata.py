"""
The contract suite for ``IMetadataStore``: what every provider does the same.

A provider's own test module binds it::

    class MyStoreTests(MyBinding, MetadataContract, TestCase): ...

where ``MyBinding`` has ``open_store`` and ``open_other`` of :class:`tests.contract.metadata_base.StoreTests`.
"""

from tests.contract.metadata_accounts import AccountContract
from tests.contract.metadata_child_quotas import ChildQuotaContract
from tests.contract.metadata_copies import RelocationContract
from tests.contract.metadata_copying import CopyContract
from tests.contract.metadata_depth import DepthContract
from tests.contract.metadata_encryption import EncryptionContract
from tests.contract.metadata_files import (
    CreationContract,
    HeaderContract,
    RemovalContract,
    ReplacementContract,
)
from tests.contract.metadata_grants import GrantContract
from tests.contract.metadata_history import HistoryContract
from tests.contract.metadata_keys import KeyListingContract
from tests.contract.metadata_locks import WriteLockContract
from tests.contract.metadata_machine import MachineContract
from tests.contract.metadata_members import MemberContract
from tests.contract.metadata_modes import ModeContract
from tests.contract.metadata_moving import MovingContract
from tests.contract.metadata_multipart import MultipartContract
from tests.contract.metadata_nodes import NodesOfCopiesContract
from tests.contract.metadata_publishing import PublishingContract
from tests.contract.metadata_queues import GarbageContract, InstanceContract, LinkContract, SweepContract
from tests.contract.metadata_races import RaceContract
from tests.contract.metadata_reading import ListingContract, ReadingContract
from tests.contract.metadata_records import FeedContract, LockAndWriteContract, RecordContract
from tests.contract.metadata_replaced import ReplacedContentContract
from tests.contract.metadata_replacing_directories import DirectoryReplacementContract
from tests.contract.metadata_search import SearchContract
from tests.contract.metadata_storage import StorageContract
from tests.contract.metadata_trees import MoveContract, TreeRemovalContract
from tests.contract.metadata_usage import UsageContract
from tests.contract.metadata_versions import VersionContract


class MetadataContract(
    CreationContract,
    ReplacementContract,
    HeaderContract,
    RemovalContract,
    MoveContract,
    ModeContract,
    TreeRemovalContract,
    DepthContract,
    WriteLockContract,
    CopyContract,
    ReadingContract,
    ListingContract,
    LinkContract,
    GarbageContract,
    SweepContract,
    InstanceContract,
    RelocationContract,
    NodesOfCopiesContract,
    MovingContract,
    RaceContract,
    MachineContract,
    AccountContract,
    RecordContract,
    SearchContract,
    FeedContract,
    LockAndWriteContract,
    StorageContract,
    UsageContract,
    ChildQuotaContract,
    GrantContract,
    MemberContract,
    HistoryContract,
    KeyListingContract,
    MultipartContract,
    ReplacedContentContract,
    DirectoryReplacementContract,
    VersionContract,
    PublishingContract,
    EncryptionContract,
):
    """The whole contract."""
