"""The division of a node's memory."""

from dataclasses import replace

import pytest

from callfs.config.budget import divide
from callfs.config.schema import GIB, MIB, BackendConfig, Config, LimitsConfig, ServerConfig, ThumbnailsConfig


@pytest.mark.parametrize(
    ("total", "workers", "hashes", "decoders", "decoder_mib"),
    [(512 * MIB, 1, 1, 1, 176), (GIB, 2, 2, 1, 360), (2 * GIB, 5, 2, 1, 812), (16 * GIB, 8, 2, 4, 1024)],
)
def test_the_table_in_the_manual(total, workers, hashes, decoders, decoder_mib):
    budget = divide(Config(), 8, total)
    found = budget.workers, budget.password_hashes, budget.decoders, budget.decoder_bytes // MIB
    assert found == (workers, hashes, decoders, decoder_mib)


@pytest.mark.parametrize("total", [256 * MIB, 512 * MIB, 800 * MIB, 3 * GIB, 64 * GIB])
def test_the_shares_fit(total):
    budget = divide(Config(backend=BackendConfig(s3_bucket_name="b")), 64, total)
    processes = 1 if budget.workers == 1 else budget.workers + 1
    transfers = processes * (budget.transfer_bytes + budget.part_bytes)
    assert transfers + budget.decoders * budget.decoder_bytes + budget.password_hashes * 64 * MIB < total


def test_explicit_settings_win():
    config = Config(limits=LimitsConfig(memory=4 * GIB))
    assert divide(config, 8, 512 * MIB) == divide(config, 8, 64 * GIB)
    assert divide(Config(server=ServerConfig(workers=6)), 2, 512 * MIB).workers == 6


def test_transfers_get_the_memory_of_disabled_thumbnails():
    without = replace(Config(), thumbnails=ThumbnailsConfig(enabled=False))
    assert divide(without, 2, 512 * MIB).transfer_bytes == 2 * divide(Config(), 2, 512 * MIB).transfer_bytes
