//! `COPY` from and to the client.

use std::pin::pin;

use futures_util::TryStreamExt;
use tokio_postgres::binary_copy::{BinaryCopyInWriter, BinaryCopyOutStream};
use tokio_postgres::types::Type;

use crate::support::*;

const TABLE: &str = "CREATE TABLE t (id int PRIMARY KEY, note text)";

/// Sends `data` in messages of three bytes, and returns the response.
fn copy_in(client: &mut Raw, sql: &str, data: &str) -> String {
    client.send(&[query(sql)]);
    assert!(client.read_through(b'G').starts_with("G(0,"));
    let chunks = data.as_bytes().chunks(3).map(|chunk| message(b'd', chunk));
    client.exchange(&chunks.chain([message(b'c', b"")]).collect::<Vec<_>>())
}

#[test]
fn text_format_round_trips() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run(TABLE);
    let data = "1\ta\\tb\\\\\\101\\x42\n2\t\\N\n3\t\n\\.\n";
    assert_eq!(
        copy_in(&mut client, "COPY t FROM STDIN", data),
        "C(COPY 3) Z(I)"
    );
    assert!(
        client
            .query("SELECT note FROM t ORDER BY id")
            .contains("D(a\tb\\AB) D(NULL) D()")
    );
    assert_eq!(
        client.query("COPY t TO STDOUT"),
        "H(0,2) d(1\ta\\tb\\\\AB\n) d(2\t\\N\n) d(3\t\n) c C(COPY 3) Z(I)"
    );
    assert_eq!(
        client.query(
            "COPY (SELECT * FROM t WHERE id = 2) TO STDOUT DELIMITER AS '|' NULL 'x'; DELETE FROM t"
        ),
        "H(0,2) d(2|x\n) c C(COPY 1) C(DELETE 3) Z(I)"
    );
}

#[test]
fn csv_distinguishes_null_from_the_empty_string() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run(TABLE);
    let data = "note,id\r\n\"a,\"\"b\"\"\nc\",1\r\n,2\r\n\"\",3";
    let sql = "COPY t (note, id) FROM STDIN WITH (FORMAT csv, HEADER)";
    assert_eq!(copy_in(&mut client, sql, data), "C(COPY 3) Z(I)");
    assert!(
        client
            .query("SELECT note FROM t ORDER BY id")
            .contains("D(a,\"b\"\nc) D(NULL) D()")
    );
    assert_eq!(
        client.query("COPY t TO STDOUT CSV HEADER DELIMITER E'\\t'"),
        "H(0,2) d(id\tnote\n) d(1\t\"a,\"\"b\"\"\nc\"\n) d(2\t\n) d(3\t\"\"\n) c C(COPY 3) Z(I)"
    );
}

#[test]
fn a_failed_copy_stores_nothing() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run(TABLE);
    for (data, code) in [
        ("1\ta\n2\n", "22P04"),
        ("1\ta\tb\n", "22P04"),
        ("1\ta\nx\tb\n", "22P02"),
        ("1\ta\n1\tb\n", "23505"),
    ] {
        assert_eq!(
            copy_in(&mut client, "COPY t FROM STDIN", data),
            format!("E({code}) Z(I)")
        );
    }
    let abandoned = [
        query("BEGIN; COPY t FROM STDIN"),
        message(b'd', b"1\ta\n"),
        message(b'f', b"no\0"),
    ];
    assert_eq!(client.exchange(&abandoned), "C(BEGIN) G(0,2) E(57014) Z(E)");
    client.run("ROLLBACK");
    assert_eq!(client.query("COPY missing FROM STDIN"), "E(42P01) Z(I)");
    assert!(client.query("SELECT count(*) FROM t").contains("D(0)"));
}

#[tokio::test]
async fn binary_format_round_trips_in_the_extended_protocol() {
    let server = TestServer::start();
    let client = server.driver().await;
    client.batch_execute(TABLE).await.unwrap();
    let types = [Type::INT4, Type::TEXT];
    let rows = vec![(1, Some("a".to_owned())), (2, None)];
    let sink = client.copy_in("COPY t FROM STDIN BINARY").await.unwrap();
    let mut writer = pin!(BinaryCopyInWriter::new(sink, &types));
    for (id, note) in &rows {
        writer.as_mut().write(&[id, note]).await.unwrap();
    }
    assert_eq!(writer.finish().await.unwrap(), 2);
    let stream = client
        .copy_out("COPY t TO STDOUT (FORMAT binary)")
        .await
        .unwrap();
    let stream = BinaryCopyOutStream::new(stream, &types).map_ok(|row| (row.get(0), row.get(1)));
    let copied: Vec<(i32, Option<String>)> = stream.try_collect().await.unwrap();
    assert_eq!(copied, rows);
}
