"""Logging of outages with one line at the start and one at the end, however many requests are affected."""

from typing import Any

from twisted.internet.interfaces import IReactorTime
from twisted.logger import Logger


class OutageLog:
    """
    A tracker that logs when a server becomes unavailable and when it recovers.

    :param server: the server's name in the log, phrased as the subject of a sentence.
    :param clock: the clock used to measure the duration of the outage.
    :param begin_event: the ``event`` field of the line at the start.
    :param end_event: the ``event`` field of the line at the end.
    :param fields: additional fields for both lines.
    """

    def __init__(
        self, log: Logger, server: str, clock: IReactorTime, begin_event: str, end_event: str, **fields: Any
    ) -> None:
        self._log = log
        self._server = server
        self._clock = clock
        self._begin_event = begin_event
        self._end_event = end_event
        self._fields = fields
        self._began_at: float | None = None

    def begin(self, text: str, /, **fields: Any) -> bool:
        """
        Record that the server is unavailable.

        :param text: the format string of the line at the start, which may refer to ``fields``.
        :return: whether the line was logged, which only happens on the first call since the last :meth:`end`.
        """
        if self._began_at is not None:
            return False
        self._began_at = self._clock.seconds()
        self._log.error(text, event=self._begin_event, **self._fields, **fields)
        return True

    def end(self) -> None:
        """Record that the server has responded."""
        if self._began_at is not None:
            seconds, self._began_at = self._clock.seconds() - self._began_at, None
            self._log.info(
                "{server} is available again after {seconds} s",
                event=self._end_event,
                server=self._server,
                seconds=round(seconds, 1),
                **self._fields,
            )
