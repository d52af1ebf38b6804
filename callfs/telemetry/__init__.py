"""
Logging, metrics and request tracing.

Events come from ``twisted.logger``. Its JSON observer and structlog are not used, because the output needs stable
fields, masked secrets and a writer that never blocks. prometheus_client's multiprocess mode would not cover the
counters in ``series``, so workers send their samples to the main process. Gauges and some infrequent counters are
the library's.

- ``log``: formats log events as text
- ``log_stream``: writes log lines without blocking on the reader
- ``log_relay``: forwards the log lines of workers to the main process's output
- ``journal``: sends log events and their fields to the systemd journal
- ``audit``: the access event of a request, and the separate log of who changed which file
- ``redaction``: masks secrets
- ``outage``: logs the start and end of an outage
- ``metrics``: the metrics of a node
- ``registry``: the Prometheus registry that holds them
- ``series``: fast counters and histograms for the request path
- ``aggregation``: combines the metrics of a node's processes
- ``tracing``: tracks the user request on whose behalf code is running
- ``waits``: measures what that request waits for
"""
