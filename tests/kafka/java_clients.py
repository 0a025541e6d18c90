"""Runs the programs in java/, and collects their output."""

import itertools
import signal
import subprocess
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import NamedTuple, Self

from processes import DEADLINE_SECONDS, start

# These options save CPU time in a short run.
JAVA = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData", "-Dorg.slf4j.simpleLogger.showDateTime=true"]
LOG_NUMBERS = itertools.count()


class JavaProgram:
    """Each line of the program's output begins with a partition. The program is killed at the end of a `with` block."""

    def __init__(self, directory: Path, program: str, topic: str, settings: dict[str, object]) -> None:
        self.log = directory / f"{program}-{next(LOG_NUMBERS)}.log"
        properties = [f"-D{key}={value}" for key, value in (settings | {"java.io.tmpdir": directory}).items()]
        self._process = start(self.log, *JAVA, *properties, program, topic, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        self._lines: defaultdict[int, list[list[str]]] = defaultdict(list)
        self._thread = threading.Thread(target=self._collect, daemon=True)
        self._thread.start()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._process.kill()
        self.wait()

    def wait(self) -> int:
        """Returns the exit code, after all output has been collected."""
        code = self._process.wait(DEADLINE_SECONDS)
        self._thread.join()
        return code

    @contextmanager
    def paused(self) -> Iterator[None]:
        self._process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            self._process.send_signal(signal.SIGCONT)

    def _output(self, partition: int) -> list[list[str]]:
        assert not self._process.poll(), f"the Java client has failed:\n{self.log.read_text()[-3000:]}"
        return self._lines[partition]

    def _collect(self) -> None:
        for line in self._process.stdout:
            partition, *fields = line.split()
            self._lines[int(partition)].append(fields)


class JavaConsumer(JavaProgram):
    """It uses `assign()` unless the settings have a `group.id`."""

    def __init__(self, directory: Path, addresses: str, topic: str, settings: dict[str, object] | None = None) -> None:
        defaults = {"bootstrap.servers": addresses, "auto.offset.reset": "earliest", "enable.auto.commit": "false"}
        super().__init__(directory, "PrintingConsumer", topic, defaults | (settings or {}))

    def records(self, partition: int = 0) -> list[tuple[int, str]]:
        """The offsets and values received so far."""
        return [(int(offset), value) for offset, value in self._output(partition)]


class Acknowledgement(NamedTuple):
    offset: int
    number: int
    sent_ms: int
    received_ms: int


class JavaProducer(JavaProgram):
    """An idempotent producer with the default timeouts and backoffs."""

    def __init__(self, directory: Path, addresses: str, topic: str) -> None:
        super().__init__(directory, "NumberProducer", topic, {"bootstrap.servers": addresses, "enable.idempotence": "true"})

    def acknowledgements(self, partition: int) -> list[Acknowledgement]:
        return [Acknowledgement(*map(int, fields)) for fields in self._output(partition)]

    def has_delivered_since(self, partition: int, time_ms: float) -> bool:
        """Whether a record that was sent after that time has been acknowledged."""
        return any(Acknowledgement(*map(int, fields)).sent_ms > time_ms for fields in self._output(partition)[-1:])

    def finish(self) -> None:
        """Stops sending, and waits for the remaining acknowledgements."""
        print(file=self._process.stdin, flush=True)
        assert self.wait() == 0, self.log.read_text()[-3000:]
