"""The division of a node's memory."""

from dataclasses import replace

import pytest

from callfs.config.budget import budget_doubts, divide
from callfs.config.schema import GIB, MIB, BackendConfig, Config, LimitsConfig, ServerConfig, ThumbnailsConfig
from callfs.config.sources import ConfigurationError

SHARES = ("transfer_bytes", "part_bytes", "decoder_bytes")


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


def test_the_read_cache_takes_its_share(tmp_path):
    plain = BackendConfig(s3_bucket_name="b")
    without, large, small = (
        divide(Config(backend=backend), 1, GIB)
        for backend in (
            plain,
            replace(plain, s3_cache_path=tmp_path, s3_cache_size=1000 * GIB),
            replace(plain, s3_cache_path=tmp_path, s3_cache_size=MIB),
        )
    )
    assert (without.cache_files, large.cache_files // 10_000, small.cache_files) == (0, 13, 256)
    assert large.cache_buffer_bytes == 32 * MIB
    saved = sum(getattr(without, name) - getattr(large, name) for name in SHARES)
    assert saved == large.cache_files * 500 + large.cache_buffer_bytes


@pytest.mark.parametrize(("total", "connections"), [(768 * MIB, 12), (GIB, 16), (16 * GIB, 64)])
def test_the_main_process_keeps_only_connections_whose_transfers_would_fit(total, connections):
    assert divide(Config(), 8, total).main_connections == connections


def test_explicit_settings_win():
    config = Config(limits=LimitsConfig(memory=4 * GIB))
    assert divide(config, 8, 512 * MIB) == divide(config, 8, 64 * GIB)
    assert divide(Config(server=ServerConfig(workers=6)), 2, 512 * MIB).workers == 6


def test_transfers_get_the_memory_of_disabled_thumbnails():
    without = replace(Config(), thumbnails=ThumbnailsConfig(enabled=False))
    assert divide(without, 2, 512 * MIB).transfer_bytes == 2 * divide(Config(), 2, 512 * MIB).transfer_bytes


@pytest.mark.parametrize("total", [256 * MIB, 512 * MIB, 768 * MIB, GIB, 1152 * MIB, 3 * GIB])
def test_a_default_node_fits_its_budget(total):
    assert list(budget_doubts(Config(), divide(Config(), 64, total), total)) == []


def test_a_machine_that_is_too_small():
    (doubt,) = budget_doubts(Config(), divide(Config(), 2, 128 * MIB), 128 * MIB)
    assert "needs at least 248.0 MiB under load, but has 128.0 MiB" in doubt


@pytest.mark.parametrize(
    ("settings", "expected"),
    [
        ("limits: {memory: 1000TiB}", "limits.memory: 1000.0 TiB is more than the"),
        ("limits: {memory: 256MiB}\nserver: {workers: 16}", "server.workers: 16 workers need at least 1.2 GiB"),
    ],
)
def test_an_impossible_budget_is_reported(folder, settings, expected):
    (doubt,) = folder.load(settings).doubts
    assert doubt.startswith(expected)


def test_the_minimum_is_named_with_its_unit(folder):
    with pytest.raises(ConfigurationError, match="at least 256MiB; or auto"):
        folder.load("limits: {memory: 128MiB}")
