//! Tests temporary files of queries on a small volume.

use domicile::instance::postgres::volume::Volume as InstanceVolume;

use crate::fixture::Fixture;
use crate::volume::TmpfsVolume;

#[tokio::test]
async fn oversized_sort_fails_before_filling_volume() {
    let fixture = Fixture::new(1, "Preferred");
    let _volume = TmpfsVolume::mount(&fixture.path(1, "volume"), 256);
    let node = fixture.start(1);
    fixture.wait_for_ready(1).await;
    let sort = "SELECT count(*) FROM (SELECT repeat('x', 1000) || g FROM generate_series(1, 900000) g ORDER BY 1 OFFSET 0) s";
    let error = node.app_sql(sort).await.unwrap_err();
    assert!(error.contains("temp_file_limit"), "{error}");
    node.app_sql("CREATE TABLE note AS SELECT 1").await.unwrap();
}

#[tokio::test]
async fn temporary_files_do_not_count_towards_volume_growth() {
    let dir = crate::servers::temp_dir();
    let root = dir.path().join("volume");
    let _mount = TmpfsVolume::mount(&root, 64);
    let volume = InstanceVolume::open(&root).unwrap();
    let write_8_mib = |name: &str| {
        let path = volume.pgdata().join(name);
        std::fs::create_dir_all(path.parent().unwrap()).unwrap();
        std::fs::write(path, vec![1; 8 << 20]).unwrap();
    };
    let (empty, _) = volume.space().unwrap();
    write_8_mib("base/pgsql_tmp/pgsql_tmp41.0");
    write_8_mib("base/pgsql_tmp/pgsql_tmp41.0.fileset/0.0");
    write_8_mib("pg_replslot/cdc/xid-750-lsn-0-1000000.spill");
    write_8_mib("base/5/16384");
    let (free, _) = volume.space_without_temp_files().unwrap();
    assert_eq!((empty - free) >> 20, 8);
}
