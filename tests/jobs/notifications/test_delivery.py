"""Delivery through Apprise to servers on loopback, and the settings for it."""

import base64
import time

import pytest

from callfs.config.loader import load
from callfs.config.secret import Secret
from callfs.config.sources import ConfigurationError
from callfs.jobs.notifications import delivery
from callfs.jobs.notifications.messages import status_message, trial_message
from callfs.storage.finding_codes import Code, Kind, about
from callfs.storage.findings import warning
from tests.support.daemon import Daemon
from tests.support.receivers import TOKEN, HttpReceiver, MailReceiver


def test_names_stay_text():
    name = "/é<b>x</b>\r\nBcc: other@example.org\n.\n[pay](https://example.org) @everyone <!here> \u202e\udcff"
    message = status_message(
        "https://files.example.org",
        [warning(Code.DISK_LOW, about(Kind.OTHER, name), name, name)],
        (),
        is_new=True,
        missed=(),
    )
    with HttpReceiver() as http, HttpReceiver() as ntfy, MailReceiver() as mail:
        urls = (http.url, f"{mail.url}&format=html", f"ntfy://{ntfy.address}/topic?mode=private")
        assert delivery.deliver([(Secret(url), message) for url in urls]) == ["", "", ""]
    (letter,) = mail.messages
    assert (letter["Subject"], letter["Bcc"]) == ("CallFS at files.example.org: action is needed", None)
    html = letter.get_body(("html",)).get_content()
    assert ("é&lt;b&gt;x" in html, "<b>" in html) == (True, False)
    for (received,) in (http.messages, ntfy.messages):
        text = received["message"]
        assert ("é<b>x</b>" in text, len(text.splitlines())) == (True, 2)
        assert not [each for each in ("](", "@everyone", "<!", "\u202e") if each in text]


def test_a_receiver_has_until_the_deadline(monkeypatch):
    with HttpReceiver() as slow:
        messages = [(Secret(slow.url), trial_message("http://host"))]
        monkeypatch.setattr(slow.responding, "wait", lambda _: time.sleep(4.5))  # longer than Apprise's default
        assert delivery.deliver(messages) == [""]
    with HttpReceiver() as silent:
        silent.responding.clear()
        monkeypatch.setattr(delivery, "TIMEOUT_SECONDS", 0.5)
        assert delivery.deliver([], Secret(silent.heartbeat_url)) == ["the receiver did not respond in time"]
        silent.responding.set()


def test_each_receiver_fails_alone_and_without_its_secret():
    with HttpReceiver() as slow, HttpReceiver() as refusing, HttpReceiver() as good, MailReceiver() as mail:
        slow.responding.clear()
        refusing.status, mail.to_login = 403, f"535 {TOKEN} is wrong".encode()
        urls = (f"{slow.url}?rto=1", refusing.url, mail.url, f"unknown://{TOKEN}", good.url)
        heartbeat = Secret(f"http://me:a%40b@{refusing.address}/{TOKEN}")
        errors = delivery.deliver([(Secret(url), trial_message("http://host")) for url in urls], heartbeat)
        slow.responding.set()
    assert errors == [
        "the receiver did not respond in time",
        "the receiver responded with status 403",
        "the mail server rejected the user name or password",
        "Apprise does not accept this URL; check its scheme and its required parts",
        "",
        "the receiver responded with status 403",
    ]
    assert refusing.heartbeats[0]["Authorization"] == f"Basic {base64.b64encode(b'me:a@b').decode()}"


def test_the_sending_process_cannot_start(monkeypatch, tmp_path):
    monkeypatch.setattr(delivery.sys, "executable", str(tmp_path / "missing"))
    url = Secret("unknown://x")
    with pytest.raises(delivery.SenderFailed):
        delivery.parse_urls([url])
    assert (
        delivery.deliver([(url, None)] * 2) == ["the sending process cannot start: No such file or directory"] * 2
    )


@pytest.mark.parametrize("text", ["a://x?to=1,2,b://y", "a://x?to=1,2\nb://y\n", '["a://x?to=1,2", "b://y"]'])
def test_a_comma_inside_a_url(tmp_path, text):
    config = load(Daemon(tmp_path).config_path, {"CALLFS_NOTIFICATIONS__URLS": text}, tmp_path).config
    assert [each.reveal() for each in config.notifications.urls] == ["a://x?to=1,2", "b://y"]


@pytest.mark.parametrize("settings", [{"urls": [TOKEN]}, {"urls": TOKEN}, {"heartbeat_url": f"file:///{TOKEN}"}])
def test_an_invalid_setting_is_not_quoted(tmp_path, settings):
    with pytest.raises(ConfigurationError, match="notifications") as caught:
        load(Daemon(tmp_path, {"notifications": settings}).config_path, {}, tmp_path)
    assert TOKEN not in str(caught.value)
