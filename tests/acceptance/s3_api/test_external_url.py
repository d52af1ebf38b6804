"""Users are shown the address of the proxy in front of the S3 API."""


def test_the_external_url_is_reported(start_s3):
    daemon = start_s3({"s3": {"external_url": "https://s3.example.org/"}})
    assert daemon.client().request("GET", "/v1/endpoints").json()["s3"]["url"] == "https://s3.example.org"
