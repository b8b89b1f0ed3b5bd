//! Tests temporary files of queries on a small volume.

use domicile::instance::postgres::volume::Volume as InstanceVolume;

use crate::bed::Bed;
use crate::volume::Volume;

#[tokio::test]
async fn a_sort_larger_than_the_volume_fails_before_it_fills_the_volume() {
    let bed = Bed::new(1, "Preferred");
    let Some(_volume) = Volume::over(&bed.path(1, "volume"), 256) else {
        println!("skipped: mounting a small volume is not permitted here");
        return;
    };
    let node = bed.start(1);
    bed.until_ready(1).await;
    let sort = "SELECT count(*) FROM (SELECT repeat('x', 1000) || g FROM generate_series(1, 900000) g ORDER BY 1 OFFSET 0) s";
    let error = node.app_sql(sort).await.unwrap_err();
    assert!(error.contains("temp_file_limit"), "{error}");
    node.app_sql("CREATE TABLE note AS SELECT 1").await.unwrap();
}

#[tokio::test]
async fn temporary_files_do_not_count_towards_volume_growth() {
    let dir = crate::servers::folder();
    let root = dir.path().join("volume");
    let Some(_mount) = Volume::over(&root, 64) else {
        println!("skipped: mounting a small volume is not permitted here");
        return;
    };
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
