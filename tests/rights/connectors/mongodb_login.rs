//! Tests client certificates and X.509 authentication against MongoDB.

use domicile::api::rights_targets::files;
use domicile::requests::workflow_file::System;
use domicile_test_support::environment::is_rerun;
use mongodb::bson::doc;
use serde_json::json;

use super::login_fixture::{LoginFixture, SECRET, WRONG_SECRET, check_target_of_parent};
use super::mongodb::{DATABASE, MongoServer, rules};
use crate::servers::{TestCa, temp_dir, wait_until};
use crate::subnet::Subnet;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "make soak: MongoDB is a large program that `make setup` doesn't install"]
async fn logs_in_with_client_certificate() {
    if is_rerun() {
        return check_target_of_parent().await;
    }
    let (ca, dir, address) = (
        TestCa::new(),
        temp_dir(),
        Subnet::new().address(1).to_string(),
    );
    let [ca_file, key_file] = ["ca", "key"].map(|name| format!("{}/{name}", dir.path().display()));
    let (certificate, key) = ca.issue_pem(&[&address]);
    std::fs::write(&ca_file, &ca.pem).unwrap();
    std::fs::write(&key_file, certificate + &key).unwrap();
    // The test's own clients connect without TLS.
    let options = [
        "--auth",
        "--tlsMode=allowTLS",
        "--tlsCAFile",
        &ca_file,
        "--tlsCertificateKeyFile",
        &key_file,
    ];
    let server = MongoServer::start("mongod", address, &options);
    wait_until("MongoDB is ready", async || server.is_primary().await).await;
    let admin = server.anonymous_client().await.database("admin");
    let user = doc! {"createUser": "root", "pwd": "root", "roles": ["root"]};
    admin.run_command(user).await.unwrap();
    let root = server.root_client().await;
    for (name, role) in [("CN=reader", "read"), ("CN=worker", "readWrite")] {
        let user = doc! {"createUser": name, "roles": [{"role": role, "db": DATABASE}]};
        root.database("$external").run_command(user).await.unwrap();
    }
    let shop = root.database(DATABASE);
    let user = doc! {"createUser": "eraser", "pwd": SECRET, "roles": []};
    shop.run_command(user).await.unwrap();
    let orders = [1, 2].map(|n| doc! {"customerId": 7_301_994_000_i64 + n});
    shop.collection("orders").insert_many(orders).await.unwrap();

    let system = System::MongoDb {
        erase: rules()[..1].to_vec(),
    };
    let url = format!("mongodb://{}/{DATABASE}", server.host());
    let atlas_url = format!("{url}?authSource=%24external&authMechanism=MONGODB-X509");
    let login = LoginFixture::new(system.clone(), json!({}), &ca);
    login.write(files::URL, &atlas_url);
    login.assert_login_fails(&["set clientCertificate"]).await;

    let login = LoginFixture::new(system, json!({"clientCertificate": true}), &ca);
    login.issue_certificate(&TestCa::new(), "worker");
    login.write(files::URL, &format!("{url}?tls=false"));
    login.assert_login_fails(&["disables TLS"]).await;
    login.write(files::URL, &url);
    login.expect_failure(&["CN=worker", "issuer"]).await;
    login.issue_certificate(&ca, "unknown");
    login.assert_login_fails(&["CN=unknown", "$external"]).await;
    login.issue_certificate(&ca, "reader");
    login
        .assert_refused(&["CN=reader", "privilege remove"])
        .await;
    login.issue_certificate(&ca, "worker");
    login.assert_erases(1).await;
    login.assert_uses_default_roots(&ca).await;

    // Atlas issues the certificate and the key in one file.
    let (certificate, key) = ca.issue_pem(&["worker"]);
    for file in [files::CLIENT_CERTIFICATE, files::CLIENT_KEY] {
        login.write(file, &format!("{certificate}{key}"));
    }
    login.write(files::URL, &atlas_url);
    login.assert_erases(2).await;

    // With a password, the certificate is used only for the TLS handshake.
    let url_with = |password: &str| url.replace("//", &format!("//eraser:{password}@"));
    login.write(files::URL, &url_with(WRONG_SECRET));
    login.assert_login_fails(&["user \"eraser\""]).await;
    login.write(files::URL, &url_with(SECRET));
    login
        .assert_refused(&["user \"eraser\"", "listCollections"])
        .await;
}
