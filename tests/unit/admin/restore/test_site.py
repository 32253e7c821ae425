"""The procedures of BACKUP.md, on a whole site in virtual time."""


def test_the_archiver_follows_a_cluster_that_is_restored_from_its_archive(site):
    site.archiver.start()
    site.write(3)
    site.wait(2)
    site.run("restore ../archive", answer="y")
    site.restore_servers("ABC")
    site.source()
    site.wait_for_leader("ABC")
    site.write()
    site.wait(4)
    assert site.ask("DBSIZE") == 4
    assert "Archive: up to date" in site.run("status")
    assert len(list(site.archive.iterdir())) == 2


def test_a_sole_survivor_grows_again(site):
    site.write(3)
    site.cluster.crash("A", "B")
    site.wait(2)
    site.run("restore --survivors C")
    site.restore_servers("C")
    site.source()
    site.wait_for_leader("C")
    site.run("member add D=10.0.0.4:3000 --prepare")
    site.push()
    site.cluster.start("D")
    site.run("member add D=10.0.0.4:3000")
    assert site.ask("DBSIZE", at="D") == 3


def test_an_archiver_with_a_long_interval_uploads_before_it_exits(site, monkeypatch):
    def write_and_interrupt(seconds):
        monkeypatch.setattr(site, "sleep", lambda seconds: site.cluster.run(1000 * seconds))
        site.write(3)
        raise KeyboardInterrupt

    monkeypatch.setattr("signal.signal", lambda number, handler: None)
    monkeypatch.setattr("kvnode.runtime.tuning.allocator.return_large_buffers", lambda: None)
    monkeypatch.setattr(site, "sleep", write_and_interrupt)
    site.run("archive ../archive --interval 5min")
    assert "3 keys at seq" in site.run("verify ../archive")
