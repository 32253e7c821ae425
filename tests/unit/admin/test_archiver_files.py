"""The files that `kvnode kubernetes push` gives the archiver."""

from kvnode.admin.kubernetes.pod_folders import PodFolders, create


def test_the_archiver_gets_no_private_key_and_only_its_own_password(tmp_path):
    create(tmp_path, "kvnode", "image", 1, [], 30, 30)
    for name in "archive.env", "archive.password":
        (tmp_path / "operator" / name).touch()
    files = PodFolders.read(tmp_path).archiver_data(keeps_backup_key=False)
    assert set(files) == {"archive.env", "archive.password", "ca.crt"}
