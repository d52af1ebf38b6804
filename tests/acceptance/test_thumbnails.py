"""Thumbnails: their content, permissions, cache and decoder process."""

import json
import os
import signal
import struct
import zlib
from contextlib import suppress
from itertools import product
from pathlib import Path

import pytest
from PIL import ExifTags, Image, ImageCms, ImageOps

from callfs.fs.thumbnails.cache import FILE_NAME
from callfs.fs.thumbnails.types import SIZES
from tests.support.cluster import running_cluster
from tests.support.images import HEIC, decoded, encoded, heic, photo, plain
from tests.support.pdfs import pdf
from tests.support.s3 import shared_server
from tests.support.waiting import eventually

UNSUPPORTED = (415, "UNSUPPORTED_MEDIA_TYPE")


def thumbnail(client, path, size=320):
    answer = client.get(path, f"thumbnail={size}")
    assert answer.status == 200, answer.body
    image = decoded(answer.body)
    assert answer["Content-Type"] == image.get_format_mimetype()
    return image


def is_near(pixel, expected):
    return all(abs(one - other) < 12 for one, other in zip(pixel, expected, strict=True))


def chunk(kind, data):
    return struct.pack(">I", len(data)) + kind + data + struct.pack(">I", zlib.crc32(kind + data))


LINEAR = chunk(b"gAMA", struct.pack(">I", 100_000))
USUAL_GAMMA = chunk(b"gAMA", struct.pack(">I", 45_455))
P3_COORDINATES = chunk(b"cHRM", struct.pack(">8I", 31270, 32900, 68000, 32000, 26500, 69000, 15000, 6000))
PNG_COLORS = {
    "linear": (LINEAR, (229, 146, 133)),
    "usual gamma": (USUAL_GAMMA, (200, 74, 60)),
    "sRGB overrides gamma": (chunk(b"sRGB", b"\0") + LINEAR, (200, 74, 60)),
    "Display P3": (chunk(b"cICP", bytes((12, 13, 0, 1))), (217, 63, 51)),
    "linear by code point": (chunk(b"cICP", bytes((1, 8, 0, 1))), (229, 146, 133)),
    "code points override gamma": (chunk(b"cICP", bytes((1, 13, 0, 1))) + LINEAR, (200, 74, 60)),
    "Display P3 by coordinates": (USUAL_GAMMA + P3_COORDINATES, (217, 63, 51)),
}
"""The chunks of a PNG image whose pixels are (200, 74, 60), and the color that they stand for in sRGB."""


def png_with(chunks, mode="RGB"):
    data = encoded(Image.new(mode, (64, 64), (200, 74, 60, 128)[: len(mode)]), "PNG")
    return data[:33] + chunks + data[33:]  # after the signature and IHDR


def png_header(width, height):
    """Return a PNG image that declares a size, but has almost no data."""
    header = chunk(b"IHDR", struct.pack(">IIBBBBB", width, height, 8, 6, 0, 0, 0))
    return b"\x89PNG\r\n\x1a\n" + header + chunk(b"IDAT", zlib.compress(bytes(100))) + chunk(b"IEND", b"")


def decoders(daemon):
    """Return the process IDs of a daemon's running decoders."""
    children = Path(f"/proc/{daemon.pid}/task").glob("*/children")
    return [int(pid) for each in children for pid in each.read_text().split() if is_decoder(pid)]


def is_decoder(pid):
    try:
        return b"decoder_main" in Path(f"/proc/{pid}/cmdline").read_bytes()
    except OSError:
        return False


class TestImages:
    @pytest.mark.parametrize("kind", ["JPEG", "PNG", "GIF", "WEBP", "AVIF", "BMP"])
    def test_formats(self, alice, home, kind):
        image = thumbnail(alice, alice.stored(f"{home}/picture", plain(kind=kind)))
        assert (image.format, image.size) == ("JPEG", (320, 240))
        assert is_near(image.getpixel((9, 9)), (255, 0, 0))

    def test_sizes(self, alice, home):
        path = alice.stored(f"{home}/tall", plain((1000, 2000)))
        sizes = [thumbnail(alice, path, size).size for size in (160, 320, 640, 1600)]
        assert sizes == [(80, 160), (160, 320), (320, 640), (800, 1600)]
        assert thumbnail(alice, alice.stored(f"{home}/small", plain((30, 20))), 1600).size == (30, 20)
        assert thumbnail(alice, alice.stored(f"{home}/line", plain((5000, 1)))).size == (320, 1)

    @pytest.mark.parametrize("kind", ["JPEG", "PNG", "WEBP", "AVIF"])
    def test_orientation_is_applied_and_metadata_is_removed(self, alice, home, kind):
        source = Image.new("RGB", (640, 320), "blue")
        source.paste("red", (0, 0, 160, 160))
        for orientation in range(1, 9):
            exif = Image.Exif()
            exif[ExifTags.Base.Orientation], exif[ExifTags.Base.Artist] = orientation, "SECRET"
            data = encoded(source, kind, exif=exif, comment="SECRET", xmp=b"SECRET")
            answer = alice.get(alice.stored(f"{home}/{orientation}", data), "thumbnail=640")
            image, expected = decoded(answer.body), ImageOps.exif_transpose(decoded(data)).convert("RGB")
            assert b"SECRET" not in answer.body
            assert image.size == expected.size == ((640, 320) if orientation < 5 else (320, 640))
            for corner in ((9, 9), (-9, 9), (9, -9), (-9, -9)):
                assert is_near(image.getpixel(corner), expected.getpixel(corner))

    def test_heic(self, alice, home):
        path = alice.stored(f"{home}/picture", HEIC)
        image = thumbnail(alice, path)
        assert image.size == (64, 128)
        assert is_near(image.getpixel((9, 9)), (215, 93, 31))
        assert is_near(image.getpixel((9, -9)), (0, 0, 255))
        assert b"SECRET" in HEIC
        assert b"SECRET" not in alice.get(path, "thumbnail=320").body

    @pytest.mark.parametrize("orientation", [1, 6])
    def test_a_heic_tile_is_upright_and_has_its_full_size(self, alice, home, orientation):
        source, exif = Image.new("RGB", (960, 720), "blue"), Image.Exif()
        source.paste("red", (0, 0, 480, 360))
        exif[ExifTags.Base.Orientation] = orientation
        path = alice.stored(f"{home}/picture", heic(source, thumbnails=[320], exif=exif.tobytes()))
        tile, whole = thumbnail(alice, path, "square"), thumbnail(alice, path, 640)
        assert (tile.size, whole.size) == ((320, 320), (640, 480) if orientation == 1 else (480, 640))
        for corner in ((9, 9), (-9, 9), (9, -9), (-9, -9)):
            assert is_near(tile.getpixel(corner), whole.getpixel(corner))

    @pytest.mark.parametrize(
        ("preview", "served"), [(160, [160]), (320, [160, 320, "square"]), (800, [160, 320, "square"])]
    )
    def test_a_heic_tile_needs_only_the_preview(self, alice, home, preview, served):
        data = bytearray(heic(Image.new("RGB", (960, 720), "red"), thumbnails=[preview]))
        start = data.index(b"mdat") + 4
        data[start : start + 4] = b"\xff" * 4  # the length of the main image's first unit
        path = alice.stored(f"{home}/picture", bytes(data))
        statuses = {size: alice.get(path, f"thumbnail={size}").status for size in (160, 320, "square", 640)}
        assert statuses == {size: 200 if size in served else 415 for size in statuses}

    @pytest.mark.parametrize(("transfer", "white"), [(16, 148), (18, 191)], ids=["PQ", "HLG"])
    def test_hdr_is_not_gray(self, alice, home, transfer, white):
        source = Image.new("RGBA", (64, 64), (white, white, white))
        source.paste((white, white * 2 // 3, white * 2 // 3), (0, 0, 32, 32))
        source.paste((0, 0, 0, 0), (32, 32, 64, 64))
        data = encoded(source, "AVIF")
        start = data.index(b"colrnclx") + 8
        data = data[:start] + struct.pack(">HH", 9, transfer) + data[start + 4 :]
        image = thumbnail(alice, alice.stored(f"{home}/picture", data))
        assert is_near(image.getpixel((-9, 9)), (235, 235, 235, 255))
        red, green, _, _ = image.getpixel((9, 9))
        assert (red > 225, green < 130, image.getpixel((-9, -9))[3]) == (True, True, 0)

    def test_a_square_is_the_middle_at_full_sharpness(self, alice, home):
        panorama = Image.new("RGB", (6000, 1000), "blue")
        panorama.paste("red", (2500, 0, 3500, 1000))
        path = alice.stored(f"{home}/panorama", encoded(panorama))
        assert thumbnail(alice, path).size == (320, 53)
        image = thumbnail(alice, path, "square")
        assert image.size == (320, 320)
        assert all(is_near(image.getpixel(corner), (255, 0, 0)) for corner in ((9, 9), (-9, -9)))
        assert thumbnail(alice, alice.stored(f"{home}/strip", plain((50, 900))), "square").size == (50, 320)

    def test_every_size_can_be_square_and_webp(self, alice, home):
        path, tags = alice.stored(f"{home}/picture", plain((1000, 500))), set()
        for size, fit, kind in product(SIZES, ("", "&fit=square"), ("", "&format=webp")):
            image, width = thumbnail(alice, path, f"{size}{fit}{kind}"), min(size, 1000)
            assert image.size == ((min(size, 500),) * 2 if fit else (width, width // 2))
            assert image.format == ("WEBP" if kind else "JPEG")
            assert is_near(image.getpixel((9, 9)), (255, 0, 0))
            tags.add(alice.head(path, f"thumbnail={size}{fit}{kind}")["ETag"])
        assert len(tags) == 24
        page = thumbnail(alice, alice.stored(f"{home}/document", pdf()), "640&fit=square&format=webp")
        assert (page.format, page.size) == ("WEBP", (640, 640))

    def test_released_entity_tags(self, alice, home):
        path = alice.stored(f"{home}/picture", plain())
        tags = [alice.head(path, f"thumbnail={size}")["ETag"].partition("-")[2] for size in (320, "square")]
        assert tags == ['320-4"', '320c-4"']

    def test_a_truncated_jpeg_is_shown_as_far_as_it_goes(self, alice, home):
        whole = photo(size=(800, 600))
        expected = thumbnail(alice, alice.stored(f"{home}/whole", whole)).getpixel((9, 9))
        for length in (-2, 50_000):
            assert thumbnail(alice, alice.stored(f"{home}/part", whole[:length])).getpixel((9, 9)) == expected

    def test_a_large_scan(self, alice, home):
        scan = encoded(Image.new("1", (9921, 14_031), 1), "PNG")
        assert thumbnail(alice, alice.stored(f"{home}/scan", scan)).size == (226, 320)

    def test_transparency(self, alice, home):
        source = Image.new("RGBA", (640, 640), (0, 0, 0, 0))
        source.paste("red", (0, 0, 320, 640))
        for kind, each in (("PNG", source), ("PNG", source.convert("LA")), ("GIF", source), ("WEBP", source)):
            image = thumbnail(alice, alice.stored(f"{home}/{kind}-{each.mode}", encoded(each, kind)))
            assert (image.format, image.getpixel((9, 9))[3], image.getpixel((-9, 9))[3]) == ("WEBP", 255, 0)

    def test_color_modes_and_frames(self, alice, home):
        gray, black = Image.new("RGB", (400, 400), (128, 128, 128)), Image.new("RGB", (400, 400))
        profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
        sources = [
            encoded(Image.new("I;16", (400, 400), 0x8000), "PNG"),
            encoded(gray.convert("L"), progressive=True),
            encoded(gray.convert("CMYK")),
            encoded(gray, icc_profile=profile),
            encoded(gray, icc_profile=b"damaged", exif=b"Exif\0\0damaged"),
            *(encoded(gray, kind, save_all=True, append_images=[black]) for kind in ("GIF", "PNG", "WEBP", "MPO")),
        ]
        for number, data in enumerate(sources):
            image = thumbnail(alice, alice.stored(f"{home}/{number}", data))
            assert is_near(image.convert("RGB").getpixel((9, 9)), (128, 128, 128)), number

    @pytest.mark.parametrize("mode", ["RGB", "RGBA"])
    @pytest.mark.parametrize("name", PNG_COLORS)
    def test_the_color_chunks_of_png(self, alice, home, name, mode):
        chunks, color = PNG_COLORS[name]
        pixel = thumbnail(alice, alice.stored(f"{home}/picture", png_with(chunks, mode))).getpixel((9, 9))
        assert pixel == pytest.approx((*color, 128)[: len(mode)], abs=4)

    def test_colors_are_converted_to_srgb(self, alice, home):
        profile = ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes()
        swapped = profile.replace(b"rXYZ", b"----").replace(b"bXYZ", b"rXYZ").replace(b"----", b"bXYZ")
        data = encoded(Image.new("RGB", (64, 64), "red"), icc_profile=swapped)
        assert is_near(thumbnail(alice, alice.stored(f"{home}/picture", data)).getpixel((9, 9)), (0, 0, 255))

    @pytest.mark.parametrize(
        ("content", "reason"),
        [
            (lambda: b"", "not a JPEG"),
            (lambda: b"%!PS-Adobe-3.0 EPSF-3.0\n%%BoundingBox: 0 0 9 9\n", "not a JPEG"),
            (lambda: plain(kind="PPM"), "not a JPEG"),
            (lambda: photo(size=(800, 600))[:100], "damaged"),
            (lambda: HEIC[:300], "damaged"),
            (lambda: b"GIF89a", "damaged"),
            (lambda: png_header(13_000, 13_000), "too many pixels"),
            (lambda: png_header(1 << 30, 1 << 30), "too many pixels"),
            (lambda: plain().ljust((64 << 20) + 1), "larger than 64 MiB"),
        ],
    )
    def test_refused_files(self, alice, home, content, reason):
        answer = alice.get(alice.stored(f"{home}/picture.jpg", content()), "thumbnail=320")
        assert answer.refused(*UNSUPPORTED)
        assert reason in answer.json()["message"]
        assert thumbnail(alice, alice.stored(f"{home}/next", plain())).size == (320, 240)

    def test_invalid_requests(self, alice, home):
        path = alice.stored(f"{home}/picture", plain())
        for query in ("thumbnail=321", "thumbnail=", "thumbnail=320&archive=zip"):
            assert alice.get(path, query).refused(400, "BAD_REQUEST")
        for query in ("thumbnail=320&fit=cover", "thumbnail=320&format="):
            assert alice.get(path, query).refused(400, "BAD_REQUEST")
        assert alice.get(path, "fit=square&format=webp").body == plain()
        assert alice.get(home, "thumbnail=320").refused(400, "NOT_A_FILE")
        assert alice.get(f"{home}/missing", "thumbnail=320").refused(404, "FILE_NOT_FOUND")


def test_conditional_requests(alice, home):
    path = alice.stored(f"{home}/picture", plain(), **{"Cache-Control": "public, max-age=999"})
    first = alice.get(path, "thumbnail=320")
    assert first["Cache-Control"] == "private, max-age=999"
    head = alice.head(path, "thumbnail=320")
    assert (head["ETag"], head["Content-Length"]) == (first["ETag"], str(len(first.body)))
    condition = {"If-None-Match": first["ETag"]}
    assert alice.get(path, "thumbnail=320", condition).status == 304
    assert alice.get(path, "thumbnail=640", condition).status == 200
    assert alice.get(path, "", condition).status == 200
    alice.put(path, plain(color="blue"))
    assert is_near(decoded(alice.get(path, "thumbnail=320", condition).body).getpixel((9, 9)), (0, 0, 255))


def test_permissions_apply_to_cached_thumbnails(alice, bob, nobody, home):
    path = alice.stored(f"{home}/picture", plain())
    condition = {"If-None-Match": bob.get(path, "thumbnail=320")["ETag"]}
    assert nobody.get(path, "thumbnail=320").status == 401
    for private, status in ((path, 403), (home, 404)):
        alice.patch(private, mode="0700")
        assert [bob.get(path, "thumbnail=320", each).status for each in ({}, condition)] == [status, status]
    alice.delete(path)
    assert alice.get(path, "thumbnail=320").status == 404


def test_session_cookie(alice, nobody, home):
    cookie = alice.request("POST", "/v1/session")["Set-Cookie"].partition(";")[0]
    path = alice.stored(f"{home}/picture", plain())
    assert nobody.get(path, "thumbnail=320", {"Cookie": cookie}).status == 200
    assert nobody.get(home, "archive=zip&entry=picture", {"Cookie": cookie}).status == 200


class TestStorage:
    def test_inline_and_erasure_coded_files(self, start_daemon):
        client = start_daemon({"backend": {"inline_max_size": 16_000}, "erasure": {"enabled": True}}).client()
        client.put("/inline", plain())
        client.put("/erasure", photo(size=(2400, 1800)), "erasure=true")
        for backend in ("inline", "erasure"):
            assert client.head(f"/{backend}")["X-CallFS-Backend"] == backend
            assert thumbnail(client, f"/{backend}").size == (320, 240)

    @pytest.mark.moto
    def test_a_node_without_a_disk(self, start_daemon, tmp_path):
        server = shared_server()
        backend = {
            "default_backend": "s3",
            "localfs_root_path": "",
            "s3_bucket_name": server.bucket,
            "s3_key_prefix": f"{os.urandom(8).hex()}/",
            "s3_endpoint": server.endpoint,
            "s3_access_key": server.access_key,
            "s3_secret_key": server.secret_key,
        }
        daemon = start_daemon({"backend": backend})
        client = daemon.client()
        assert thumbnail(client, client.stored("/picture", photo(size=(2400, 1800)))).size == (320, 240)
        assert_is_cached(daemon, "/picture")
        assert not list(tmp_path.rglob(FILE_NAME))

    @pytest.mark.redis
    def test_content_on_a_peer_that_was_unavailable(self, tmp_path):
        with running_cluster(tmp_path, "redis", nodes=2) as cluster:
            holder, other = cluster.nodes
            holder.keep_single_copies()
            holder.client().stored("/picture", photo(size=(2400, 1800)))
            holder.kill()
            client = other.client()
            assert client.get("/picture", "thumbnail=320").refused(503, "SERVICE_UNAVAILABLE")
            holder.start()
            eventually(lambda: client.get("/picture", "thumbnail=320").status == 200, within_seconds=30)


def kill_decoders(daemon):
    for pid in decoders(daemon):
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    eventually(lambda: not decoders(daemon))


def assert_is_cached(daemon, path, status=200):
    """Check that a request is served without a decoder."""
    kill_decoders(daemon)
    assert daemon.client().get(path, "thumbnail=320").status == status
    assert not decoders(daemon)


class TestCache:
    def test_thumbnails_and_failures_survive_a_restart_and_a_move(self, start_daemon):
        daemon = start_daemon({"server": {"workers": 2}})
        client = daemon.client()
        thumbnail(client, client.stored("/picture", plain()))
        assert client.get(client.stored("/damaged", b"GIF89a"), "thumbnail=320").refused(*UNSUPPORTED)
        client.patch("/picture", name="moved")
        assert (daemon.root / FILE_NAME).stat().st_mode & 0o077 == 0
        daemon.kill()
        daemon.start()
        assert_is_cached(daemon, "/moved")
        assert_is_cached(daemon, "/damaged", 415)
        assert daemon.terminate() == 0
        assert not [event for event in daemon.events() if event["level"] != "info"]
        assert daemon.fsck().returncode == 0

    @pytest.mark.parametrize(
        "settings", [{"thumbnails": {"cache_size": 0}}, {"server": {"purge_below_bytes": 1 << 60}}]
    )
    def test_nothing_is_cached_without_space(self, start_daemon, settings):
        daemon = start_daemon(settings)
        client = daemon.client()
        thumbnail(client, client.stored("/picture", plain()))
        kill_decoders(daemon)
        thumbnail(client, "/picture")
        assert decoders(daemon)

    def test_thumbnails_can_be_disabled(self, start_daemon):
        client = start_daemon({"thumbnails": {"enabled": False}}).client("carol")
        assert client.get(client.stored("/picture", plain()), "thumbnail=320").refused(400, "BAD_REQUEST")
        order = json.dumps({"path": "/", "kind": "download", "expiry_seconds": 60, "max_uses": 0}).encode()
        client.stored("/picture.jpg", plain())
        token = client.request("POST", "/v1/links/generate", order).json()["token"]
        page = client.request("GET", f"/download/{token}", None, {"Accept": "text/html"}).body
        assert (b"?thumbnail" in page, b"?embedded" in page) == (False, True)


def seccomp_filters(pid):
    return int(Path(f"/proc/{pid}/status").read_text().partition("Seccomp_filters:")[2].split()[0])


def assert_decoder_is_restricted(daemon):
    (pid,) = eventually(lambda: len(found := decoders(daemon)) == 1 and found)
    assert_process_is_restricted(daemon, pid)


def has_pdfium(pid):
    return "libpdfium" in Path(f"/proc/{pid}/maps").read_text()


def assert_process_is_restricted(daemon, pid):
    process = Path(f"/proc/{pid}")
    limits = {line[:25].strip(): line[25:].split()[1] for line in (process / "limits").read_text().splitlines()}
    assert [limits[f"Max {each}"] for each in ("address space", "open files")] == [str(1 << 30), "0"]
    assert seccomp_filters(pid) == seccomp_filters(daemon.pid) + 1
    assert os.listdir(process / "task") == [str(pid)]
    assert (process / "environ").read_bytes() == b""
    assert sorted(os.listdir(process / "fd")) == ["0", "1", "2"]
    assert os.getpriority(os.PRIO_PROCESS, pid) == min(19, os.getpriority(os.PRIO_PROCESS, daemon.pid) + 10)
    assert "/PIL/" in (process / "maps").read_text()
    assert "/PIL/" not in Path(f"/proc/{daemon.pid}/maps").read_text()
    assert "libheif" not in Path(f"/proc/{daemon.pid}/maps").read_text()


class TestDecoder:
    @pytest.fixture(params=[1, 2], ids=["one process", "workers"])
    def daemon(self, start_daemon, request):
        """A daemon with a running decoder."""
        daemon = start_daemon({"server": {"workers": request.param}})
        client = daemon.client()
        thumbnail(client, client.stored("/picture", plain()))
        return daemon

    def test_it_is_restricted(self, daemon):
        assert_decoder_is_restricted(daemon)
        assert not has_pdfium(decoders(daemon)[0])
        thumbnail(daemon.client(), daemon.client().stored("/document", pdf()))
        (pid,) = filter(has_pdfium, decoders(daemon))
        assert_process_is_restricted(daemon, pid)
        assert not has_pdfium(daemon.pid)

    @pytest.mark.parametrize("end", ["kill", "terminate"])
    def test_it_ends_with_the_daemon(self, daemon, end):
        pid = decoders(daemon)[-1]
        getattr(daemon, end)()
        eventually(lambda: not is_decoder(pid))

    def test_clients_that_disconnect_do_not_disturb_others(self, daemon):
        pid = decoders(daemon)[-1]
        client = daemon.client()
        os.kill(pid, signal.SIGSTOP)
        for size in (160, 640, 1600):
            with client.connect() as wire:
                wire.send_request("GET", f"/v1/files/picture?thumbnail={size}", client.authorization())
                assert thumbnail(client, "/picture").size == (320, 240)
                wire.reset()
        with suppress(ProcessLookupError):
            os.kill(pid, signal.SIGCONT)
        assert thumbnail(client, "/picture", 160).size == (160, 120)
        assert daemon.terminate() == 0
        assert not [event for event in daemon.events() if event["level"] != "info"]
