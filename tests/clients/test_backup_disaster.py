"""Destroys all machines under load, at a random moment. Every ciphertext that a client has received must decrypt.

KEYWARD_DISASTERS sets the number of runs.
"""

import concurrent.futures
import contextlib
import os
import random
import signal
import threading

import pytest
from botocore.exceptions import BotoCoreError, ClientError
from follow_support import protected
from stubs import channels, messages, services
from support import TIMEOUT_SECONDS, run, wait_until

CLIENTS = 4


def work(kms, dice, received, has_ended):
    while not has_ended.is_set():
        with contextlib.suppress(BotoCoreError, ClientError):
            key = kms.create_key()["KeyMetadata"]["KeyId"]
            for step in range(dice.randint(1, 3)):
                if step:
                    kms.rotate_key_on_demand(KeyId=key)
                made = kms.generate_data_key(KeyId=key, NumberOfBytes=32)
                received.append((key, made["CiphertextBlob"], made["Plaintext"]))
            if dice.random() < 0.3:
                kms.disable_key(KeyId=key)


@pytest.mark.parametrize("seed", range(int(os.environ.get("KEYWARD_DISASTERS", "2"))))
def test_the_store_and_the_recovery_key_open_every_ciphertext(binary, tmp_path, seed):
    dice, received, has_ended = random.Random(seed), [], threading.Event()
    with (
        protected(binary, tmp_path, "--nodes", "3") as site,
        site.job.following("--every=2s", "--keep-snapshots=1") as job,
        concurrent.futures.ThreadPoolExecutor() as pool,
    ):
        site.enable_rule()
        nodes = run("pgrep", "-f", f"dev node --config {site.regions.data}/").split()
        assert len(nodes) == 3
        clients = [site.kms(attempts=1) for _ in range(CLIENTS)]
        workers = [pool.submit(work, kms, random.Random(dice.random()), received, has_ended) for kms in clients]
        try:
            site("cluster rotate-domain-key")
            moment = len(received) + dice.randint(1, 150)
            wait_until(lambda: len(received) >= moment)
            job.kill()
            # Until now, the nodes have served the clients without a job.
            site.regions.kill()
            for node in nodes:
                with contextlib.suppress(ProcessLookupError):
                    os.kill(int(node), signal.SIGKILL)
        finally:
            has_ended.set()
        for worker in workers:
            worker.result()
    with site.restored() as (_, app):
        files = {name: str(tmp_path / app.env[name]) for name in ["KEYWARD_CA", "KEYWARD_CERT", "KEYWARD_KEY"]}
        with channels(app.env | files)[0] as channel:
            kms, patience = services.KeyServiceStub(channel), {"timeout": TIMEOUT_SECONDS, "wait_for_ready": True}
            for key in {key for key, *_ in received}:
                kms.EnableKey(messages.EnableKeyRequest(KeyId=key), **patience)
            for _, blob, plaintext in received:
                assert kms.Decrypt(messages.DecryptRequest(CiphertextBlob=blob), **patience).Plaintext == plaintext
