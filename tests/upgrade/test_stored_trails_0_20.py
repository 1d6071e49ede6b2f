"""This version searches the trails that 0.20.0 has written and stored, and its job continues them."""

from follow_support import protected
from support import wait_until
from test_sealed_node_keys import old
from test_stored_trails import call, calls_in, pieces, search, stored, until_stored

__all__ = ["old"]


def test_a_store_is_searched_and_continued(old, binary, tmp_path):
    with protected(old, tmp_path) as site:
        job, key, made = site.job, site.new_key(), []
        site("policy attach KeywardAuditor user/app")
        for _ in range(2):
            made += call(site, key, 2)
            job("run")
        job("fetch", "--audit", tmp_path / "fetched")
        files = {it: it.read_bytes() for it in job.store.glob("audit/*/*")}

        job.binary = site.regions.binary = binary
        assert stored(job) == made
        assert calls_in(job.call("audit", "query", "--directory", tmp_path / "fetched").stdout) == made
        site.regions.restart()
        wait_until(lambda: site.works("key list"))
        with job.following():
            made += call(site, key, 2)
            assert search(site, status=0)[0] == made
            wait_until(lambda: site.works("cluster upgrade finalize --yes"))
            # Finalizing causes a run, which can store the next calls too.
            wait_until(lambda: made.extend(call(site, key, 1)) or pieces(job))
            until_stored(job, made)
            assert search(site, status=0)[0] == made
        job("run")
    assert stored(job) == made and files == {it: it.read_bytes() for it in files}
    assert {name: it["Status"] for name, it in job.trails().items()} == {"node-1": "intact"}
