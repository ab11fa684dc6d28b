"""A link with delay, loss or low bandwidth. Many kernels lack netem, so threads carry the packets."""

import fcntl
import heapq
import itertools
import math
import os
import random
import select
import socket
import struct
import threading
import time
from dataclasses import dataclass

# The request that creates a TUN device, and its flags IFF_TUN and IFF_NO_PI, from linux/if_tun.h.
TUNSETIFF = 0x400454CA
BARE_IP_PACKETS = 0x1001
PACKET_BYTES_MAX = 65536
# Like a router, a narrow link drops the packets that would wait longer than this.
QUEUE_SECS_MAX = 0.5


@dataclass(frozen=True)
class Impairment:
    """What the link does to the packets of each direction."""

    delay_secs: float = 0
    lost_share: float = 0
    bits_per_second: float = math.inf
    packet_bytes_max: int = PACKET_BYTES_MAX
    unreachable_address: str | None = None

    def blocks(self, packet: bytes) -> bool:
        addresses = socket.inet_ntoa(packet[12:16]), socket.inet_ntoa(packet[16:20])
        return len(packet) > self.packet_bytes_max or self.unreachable_address in addresses


class Link:
    """Creates two TUN devices, and carries the packets of each to the other until the process ends."""

    def __init__(self, first_name: str, second_name: str) -> None:
        self.impairment = Impairment()
        first, second = create_device(first_name), create_device(second_name)
        for direction in ((first, second), (second, first)):
            threading.Thread(target=self.carry, args=direction, daemon=True).start()

    def carry(self, source: int, destination: int) -> None:
        # Each entry has the packet's arrival time, a number that keeps the order, and the packet.
        in_flight: list[tuple[float, int, bytes]] = []
        numbers, chance, busy_until = itertools.count(), random.Random(source), 0.0
        while True:
            timeout = max(0, in_flight[0][0] - time.monotonic()) if in_flight else None
            if select.select([source], [], [], timeout)[0]:
                packet, now, impairment = os.read(source, PACKET_BYTES_MAX), time.monotonic(), self.impairment
                is_lost = chance.random() < impairment.lost_share or busy_until > now + QUEUE_SECS_MAX
                if not (is_lost or impairment.blocks(packet)):
                    busy_until = max(busy_until, now) + 8 * len(packet) / impairment.bits_per_second
                    heapq.heappush(in_flight, (busy_until + impairment.delay_secs, next(numbers), packet))
            while in_flight and in_flight[0][0] <= time.monotonic():
                os.write(destination, heapq.heappop(in_flight)[2])


def create_device(name: str) -> int:
    device = os.open("/dev/net/tun", os.O_RDWR)
    fcntl.ioctl(device, TUNSETIFF, struct.pack("16sH", name.encode(), BARE_IP_PACKETS))
    return device
