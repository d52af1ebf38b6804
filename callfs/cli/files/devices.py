"""Prints the devices that the history names."""

from collections.abc import Sequence
from typing import Any

import click

from callfs.cli.files.common import print_json, utc_time
from callfs.cli.output import table
from callfs.client import Device, DeviceActivity

DEVICE_COLUMNS = ("KEY", "DEVICE")
devices_option = click.option(
    "--devices", is_flag=True, help="Add the ID and label of the key that made each change."
)


def device_cells(device: Device | None) -> tuple[str, str]:
    """Return the cells of :data:`DEVICE_COLUMNS`."""
    if device is None:
        return "-", "(unknown)"
    return device.key_id or "-", (device.label or f"({device.kind})") + " (ended)" * device.has_ended


def device_fields(device: Device) -> dict[str, Any]:
    """Return the JSON fields of a device."""
    return {
        "user": device.user,
        "kind": device.kind,
        "key_id": device.key_id,
        "label": device.label,
        "ended": device.has_ended,
    }


def print_activity(found: Sequence[DeviceActivity], as_json: bool) -> None:
    """Print the devices that have changed a directory."""
    rows = []
    for each in found:
        if as_json:
            first_at, last_at = utc_time(each.first_at), utc_time(each.last_at)
            print_json(**device_fields(each.device), changes=each.changes, first_at=first_at, last_at=last_at)
        else:
            key, label = device_cells(each.device)
            times = (f"{time.astimezone():%Y-%m-%d %H:%M:%S}" for time in (each.first_at, each.last_at))
            rows.append((key, each.device.user, str(each.changes), *times, label))
    if rows:
        click.echo("\n".join(table(("KEY", "USER", "CHANGES", "FIRST", "LAST", "DEVICE"), rows, right={2})))
