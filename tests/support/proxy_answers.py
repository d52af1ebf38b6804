"""The answers that a firewall or captive portal gives in place of the server, as actions of a ``BusyProxy``."""

from tests.support.busy_proxy import reset

HTML = b"<html>Blocked by policy</html>"


def respond(status, body=HTML, *lines):
    """Return a proxy's action that responds after it has read the request."""

    def action(proxy, connection, head):
        length = sum(int(each[15:]) for each in head.lower().split(b"\r\n") if each.startswith(b"content-length:"))
        with connection.makefile("rb") as file:
            file.read(length)
        fields = [f"HTTP/1.1 {status} Proxy", f"Content-Length: {len(body)}", "Connection: close", *lines, "\r\n"]
        connection.sendall("\r\n".join(fields).encode() + (b"" if head.startswith(b"HEAD") else body))

    return action


ANSWERS = {
    "page": respond(200, HTML, "Content-Type: text/html"),
    "empty": respond(200, b""),
    "json": respond(200, b'{"blocked": true}', "Content-Type: application/json"),
    "redirect": respond(302, b"", "Location: /blocked"),
    "coded": respond(403, b'{"code": "PERMISSION_DENIED", "message": "by the gateway"}'),
    "reset": reset,
    **{str(status): respond(status) for status in (400, 403, 404, 413, 414, 451, 500, 502)},
}
