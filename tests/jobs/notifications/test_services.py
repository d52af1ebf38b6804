"""The limits and the refusals of particular services, which servers on loopback play."""

import json
import subprocess
import sys

import pytest

from callfs.config.secret import Secret
from callfs.jobs.notifications import delivery
from tests.support.receivers import TOKEN, HttpReceiver, MailReceiver, new_certificate


def send(preparation, urls, body="text"):
    """Run the sender after a statement that moves a service's fixed address to loopback."""
    message = {"title": "CallFS at files.example.org: action is needed", "body": body, "kind": "warning"}
    request = {"messages": [(url, message) for url in urls], "heartbeat_url": None, "seconds": 20}
    script = (
        f"import json, sys; from callfs.jobs.notifications import sender; {preparation}\n"
        "print(json.dumps(sender._run(json.load(sys.stdin))))"
    )
    return json.loads(subprocess.check_output([sys.executable, "-c", script], input=json.dumps(request).encode()))


def test_the_port_for_implicit_tls(tmp_path, monkeypatch):
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "mail.pem"))
    with MailReceiver(new_certificate(tmp_path / "mail.pem")) as mail:
        forward = (
            "import socket; connect = socket.create_connection\n"
            f"socket.create_connection = lambda _, *rest: connect({mail.server_address}, *rest)"
        )
        url = mail.url.replace(mail.address, "127.0.0.1:465")
        assert send(forward, [url, url.replace("mailto", "mailtos")]) == ["", ""]
    assert len(mail.messages) == 2


@pytest.mark.parametrize("character", ["x", "\N{FLOPPY DISK}"])
def test_a_long_message_is_cut_for_each_service(character):
    body = "first problem " + character * 2500 + "y" * 5000
    with HttpReceiver() as discord, HttpReceiver() as ntfy, HttpReceiver() as hook:
        move = f"from apprise.plugins.discord import NotifyDiscord as D; D.notify_url = 'http://{discord.address}'"
        urls = [f"discord://{'1' * 18}/{'t' * 64}", f"ntfy://{ntfy.address}/topic?mode=private"]
        assert send(move, [*urls, f"{hook.url}?overflow=upstream"], body) == ["", "", ""]
    (chat,), (push,), (whole,) = discord.messages, ntfy.messages, hook.messages
    assert len(chat["content"].encode("utf-16-le")) // 2 <= 2000
    assert len(push["message"].encode()) < 4096
    for text in (chat["content"], push["message"]):
        assert f"first problem {character * 100}" in text
        assert text.endswith("Run callfs status for the rest.")
    assert whole["message"] == body


@pytest.mark.parametrize(
    ("answer", "error"),
    [
        ("200 OK\r\n\r\nOK", ""),
        ("200 OK\r\n\r\n[]", ""),
        ('200 OK\r\n\r\n{"ok":true}', ""),
        ("302 Found\r\nLocation: /moved\r\n\r\n", ""),
        ("200 OK\r\n\r\nOK (not found)", "the monitor does not know this check"),
        ("200 OK\r\n\r\nOK (rate limited)", "the monitor ignored it, because it gets too many"),
        (f'200 OK\r\n\r\n{{"ok":false,"msg":"{TOKEN}"}}', "the receiver did not accept it"),
        ("302 Found\r\nLocation: /login\r\n\r\n", "the monitor redirected to a web page, such as a login"),
    ],
)
def test_status_200_is_not_always_success(answer, error):
    with HttpReceiver() as monitor:
        monitor.answers = {f"/{TOKEN}": answer, "/login": "200 OK\r\n\r\n<!DOCTYPE html>"}
        assert delivery.deliver([], Secret(monitor.heartbeat_url)) == [error]


def test_a_redirect_is_a_delivery_only_if_the_message_arrives():
    login = "the receiver redirected to a web page, such as a login"
    dropped = "a redirect dropped the message; use the receiver's final URL, such as HTTPS"
    cases = {
        "/a": (302, "/login", login),
        "/b": (307, "/login", login),
        "/c": (301, "/c/", dropped),
        "/d": (308, "/d/", ""),
        "/e": (302, "/result", ""),
        "/f?redirect=yes": (303, "/login", ""),
    }
    with HttpReceiver() as hook:
        hook.answers["/login"] = "200 OK\r\nContent-Type: text/html\r\n\r\n<!-- notice --><html>"
        for path, (status, target, _) in cases.items():
            hook.answers[path.partition("?")[0]] = f"{status} Moved\r\nLocation: {target}\r\n\r\n"
        errors = send("pass", [f"json://{hook.address}{path}" for path in cases])
    assert errors == [error for _, _, error in cases.values()]
