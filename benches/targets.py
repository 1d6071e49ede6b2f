"""The targets of docs/internals/targets.md. A benchmark has the limit, and its sentence must have that number."""

from typing import NamedTuple


class Target(NamedTuple):
    benchmark: str
    figure: str
    sentence: str


TARGETS = [
    Target(
        "aws",
        "compared with the floor",
        "An Encrypt over HTTPS takes at most 1.6 times the CPU time of the work that no server could avoid.",
    ),
    Target(
        "aws",
        "compared with OpenBao",
        "An Encrypt over HTTPS takes at most 0.1 of OpenBao's CPU time.",
    ),
    Target(
        "quick",
        "Encrypt, 32 bytes",
        "An Encrypt over gRPC takes at most 1.1 times the CPU time of an echo, with SHA instructions.",
    ),
    Target(
        "quick",
        "latency of Encrypt, one in flight",
        "A single Encrypt is answered within 1.25 times the latency of an echo.",
    ),
    Target(
        "aws",
        "a new hybrid connection, compared with an echo",
        "A new TLS connection with one Encrypt takes at most 1.2 times an echo's CPU time.",
    ),
    Target(
        "aws",
        "a resumed connection, compared with an echo",
        "A resumed TLS connection with one Encrypt takes at most 1.2 times an echo's CPU time.",
    ),
    Target(
        "aws",
        "memory of a node at rest",
        "A node at rest needs less than 80 MB of memory.",
    ),
    Target(
        "keys",
        "p99, compared with one key",
        "With a million keys in use, the p99 of Encrypt is at most 3 times that with one key.",
    ),
    Target(
        "restart",
        "restart, compared with 0.19.0",
        "A node with a million keys restarts in 0.5 of the time that release 0.19.0 takes.",
    ),
    Target(
        "overload",
        "successful calls at three times capacity",
        "When many SDKs send three times a node's capacity, 70% of that capacity still succeeds before the deadline.",
    ),
    Target(
        "strain",
        "Sign with RSA_2048 at three times capacity",
        "When callers ask for three times the RSA signatures that a node can make, it still delivers 80% of its capacity.",
    ),
    Target(
        "noisy",
        "load on the nodes",
        "A principal far above its quota raises the p99 of others to at most 1.5 times the usual one.",
    ),
    Target(
        "costly",
        "p99 with the load, to p99 without",
        "An account with the most costly policy raises the p99 of others to at most 3 times the usual one.",
    ),
    Target(
        "pods",
        "10,000 pods",
        "10,000 pods that start together all get their sessions within 60 seconds.",
    ),
    Target(
        "roots",
        "failed calls during the rotation",
        "While all roots are rotated, 0 calls fail.",
    ),
    Target(
        "regions",
        "replication lag",
        "A change reaches a nearby Region within 500 ms.",
    ),
    Target(
        "strain",
        "replication at 80 ms",
        "Over a link with a round trip of 80 ms, 1,000 new replicas arrive each second.",
    ),
    Target(
        "strain",
        "a revocation behind 300 new replicas",
        "A revocation reaches a distant Region within 1 second, even if hundreds of new replicas wait before it.",
    ),
    Target(
        "regions",
        "planned failover",
        "A planned failover of a thousand keys takes at most 10 seconds.",
    ),
    Target(
        "regions",
        "promotion after the loss of a Region",
        "After the loss of a Region, its keys are promoted within 5 seconds.",
    ),
    Target(
        "follow",
        "CreateKey, one after the other",
        "The backup rule adds at most 100 ms to a CreateKey.",
    ),
    Target(
        "trail",
        "disk for the record of an Encrypt",
        "The audit record of an Encrypt takes at most 130 bytes of disk.",
    ),
    Target(
        "trail",
        "the first search after a restart",
        "After a restart, the first search in a million audit records takes at most 1.5 times as long as later ones.",
    ),
    Target(
        "kubernetes",
        "p99 through the plugin",
        "The p99 of a Decrypt through the Kubernetes plugin is at most 10 ms.",
    ),
    Target(
        "kmip",
        "memory for an object, after a restart",
        "A KMIP object takes less than 1000 bytes of memory.",
    ),
    Target(
        "console",
        "keys",
        "The web console shows the first of 100,000 keys within 1 second.",
    ),
]
