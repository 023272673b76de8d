//! The text and binary formats of values.

use crate::support::*;

/// A type, a value's output text, and the same value in binary format.
#[rustfmt::skip]
const VALUES: &[(&str, &str, &str)] = &[
    ("bool", "t", "01"),
    ("int2", "-2", "fffe"),
    ("int4", "70000", "00011170"),
    ("int8", "-9223372036854775808", "8000000000000000"),
    ("float4", "0.1", "3dcccccd"),
    ("float4", "1e+06", "49742400"),
    ("float8", "1e-05", "3ee4f8b588e368f1"),
    ("float8", "-Infinity", "fff0000000000000"),
    ("numeric", "0.00", "0000000000000002"),
    ("numeric", "10000", "00010001000000000001"),
    ("numeric", "-12345.67890", "0003000140000005000109291a85"),
    ("numeric", "0.000012", "0001fffe0000000604b0"),
    ("text", "é", "c3a9"),
    ("varchar", "a", "61"),
    ("bpchar", "a ", "6120"),
    ("name", "n", "6e"),
    (r#""char""#, "r", "72"),
    ("oid", "4000000000", "ee6b2800"),
    ("bytea", r"\x00ff", "00ff"),
    ("date", "1999-12-31", "ffffffff"),
    ("date", "infinity", "7fffffff"),
    ("time", "12:30:00.25", "0000000a7a395290"),
    ("timestamp", "2026-01-02 03:04:05.000006", "0002ea5dbb151346"),
    ("timestamptz", "1970-01-01 00:00:00+00", "fffca2fec4c82000"),
    ("timestamptz", "-infinity", "8000000000000000"),
    ("interval", "1 year 2 mons -3 days +04:05:06", "000000036c8bc080fffffffd0000000e"),
    ("uuid", "00112233-4455-6677-8899-aabbccddeeff", "00112233445566778899aabbccddeeff"),
    ("json", r#"{"a":1}"#, "7b2261223a317d"),
    ("jsonb", r#"{"a": [1, null]}"#, "017b2261223a205b312c206e756c6c5d7d"),
    ("bit(9)", "101000001", "00000009a080"),
    ("tid", "(1,2)", "000000010002"),
    ("inet", "10.0.0.1", "022000040a000001"),
    ("cidr", "10.0.0.0/8", "020801040a000000"),
    ("macaddr", "08:00:2b:01:02:03", "08002b010203"),
    ("int4range", "[1,5)", "0200000004000000010000000400000005"),
    ("int4range", "empty", "01"),
    ("tstzrange", r#"["2026-01-01 00:00:00+00",)"#, "12000000080002ea470ae86000"),
    ("int4[]", "{}", "000000000000000000000017"),
    ("int4[]", "{1,NULL}", "00000001000000010000001700000002000000010000000400000001ffffffff"),
    ("bool[]", "{t,f}", "000000010000000000000010000000020000000100000001010000000100"),
    ("float4[]", "{0.1}", "0000000100000000000002bc0000000100000001000000043dcccccd"),
    ("text[]", r#"{"a b","","NULL","\""}"#, "00000001000000000000001900000004000000010000000361206200000000000000044e554c4c0000000122"),
    ("timestamp[]", r#"{"2000-01-01 00:00:00"}"#, "00000001000000000000045a0000000100000001000000080000000000000000"),
    ("uuid[]", "{00112233-4455-6677-8899-aabbccddeeff}", "000000010000000000000b8600000001000000010000001000112233445566778899aabbccddeeff"),
    ("jsonb[]", r#"{"{}"}"#, "000000010000000000000eda000000010000000100000003017b7d"),
    ("hstore", r#""a"=>"b", "cc"=>NULL"#, "0000000200000001610000000162000000026363ffffffff"),
    ("ltree", "a.b", "01612e62"),
    ("vector", "[1,2.5e-07]", "000200003f800000348637bd"),
    ("geography", "0101000020E6100000000000000000F03F0000000000000040", "0101000020e6100000000000000000f03f0000000000000040"),
    ("mood", "on edge", "6f6e2065646765"),
    ("pair", r#"(1,"a ""b""","2000-01-01 00:00:01+00","{1,2}")"#, "0000000400000017000000040000000100000019000000056120226222000004a00000000800000000000f4240000003ef00000024000000010000000000000017000000020000000100000004000000010000000400000002"),
    ("pair", "(,,,)", "0000000400000017ffffffff00000019ffffffff000004a0ffffffff000003efffffffff"),
];

/// Passes a value through the server, with the format codes of the parameter and of the result.
fn convert(client: &mut Raw, ty: &str, value: &[u8], formats: [u8; 2]) -> Result<Vec<u8>, String> {
    let prepare = parse("", &format!("SELECT $1::{ty}"), &[]);
    client.send(&[
        prepare,
        bind_as("", "", &[value], formats),
        execute("", 0),
        sync(),
    ]);
    let mut result = Err(String::new());
    loop {
        match client.message().unwrap() {
            (b'D', body) => result = Ok(values(&body).remove(0).unwrap()),
            (b'E', body) => result = Err(format!("{:?}", &fields(&body)[2..4])),
            (b'Z', _) => return result,
            _ => {}
        }
    }
}

fn connect(server: &TestServer) -> Raw {
    let mut client = server.connect();
    client.run(
        "CREATE TYPE mood AS ENUM ('calm', 'on edge');
         CREATE EXTENSION hstore; CREATE EXTENSION ltree; CREATE EXTENSION vector; CREATE EXTENSION postgis;
         CREATE TYPE pair AS (n int, note text, at timestamptz, tags int[])",
    );
    client
}

#[test]
fn values_convert_between_both_formats() {
    let server = TestServer::start();
    let mut client = connect(&server);
    let mut problems = Vec::new();
    for (ty, text, binary) in VALUES {
        let bytes = hex::decode(binary).unwrap();
        let encoded = convert(&mut client, ty, text.as_bytes(), [0, 1]).map(hex::encode);
        let decoded =
            convert(&mut client, ty, &bytes, [1, 0]).map(|v| String::from_utf8(v).unwrap());
        if encoded.as_deref() != Ok(binary) || decoded.as_deref() != Ok(text) {
            problems.push(format!("{ty} {text}: {encoded:?}, {decoded:?}"));
        }
    }
    assert!(problems.is_empty(), "{}", problems.join("\n"));
}

#[test]
fn arrays_of_user_defined_types_round_trip() {
    let server = TestServer::start();
    let mut client = connect(&server);
    for (ty, text) in [
        ("mood[]", r#"{calm,"on edge"}"#),
        ("hstore[]", r#"{"\"a\"=>\"b\"",NULL}"#),
        (
            "geometry[]",
            "{0101000000000000000000F03F0000000000000040:NULL}",
        ),
        ("pair[]", r#"{"(1,\"a b\",,{2})",NULL}"#),
    ] {
        let binary = convert(&mut client, ty, text.as_bytes(), [0, 1]).unwrap();
        assert_eq!(
            convert(&mut client, ty, &binary, [1, 0]).unwrap(),
            text.as_bytes()
        );
    }
}

#[test]
fn table_rows_vectors_and_void_have_a_binary_format() {
    let server = TestServer::start();
    let mut client = server.connect();
    client.run("CREATE TABLE t (id int PRIMARY KEY, note text); INSERT INTO t VALUES (1, 'a')");
    let mut select = |sql| {
        client.exchange(&[
            parse("", sql, &[]),
            bind_as("", "", &[], [0, 1]),
            execute("", 0),
            sync(),
        ])
    };
    assert_eq!(
        select("SELECT t, pg_advisory_xact_lock(1) FROM t"),
        "1 2 D(0x00000002000000170000000400000001000000190000000161,) C(SELECT 1) Z(I)"
    );
    assert_eq!(
        select("SELECT indkey FROM pg_index WHERE indrelid = 't'::regclass"),
        "1 2 D(0x0000000100000000000000150000000100000000000000020001) C(SELECT 1) Z(I)"
    );
}

#[test]
fn damaged_binary_values_are_errors() {
    let server = TestServer::start();
    let mut client = connect(&server);
    let textual = [
        "text", "varchar", "bpchar", "name", "bytea", "json", "jsonb", "mood",
    ];
    for (ty, text, binary) in VALUES.iter().filter(|(ty, ..)| !textual.contains(ty)) {
        let mut bytes = hex::decode(binary).unwrap();
        bytes.push(1);
        assert!(
            convert(&mut client, ty, &bytes, [1, 0]).is_err(),
            "{ty} {text}"
        );
        bytes.truncate(bytes.len() - 2);
        assert!(
            convert(&mut client, ty, &bytes, [1, 0]).is_err(),
            "{ty} {text}"
        );
    }
}

#[tokio::test]
async fn a_driver_exchanges_typed_values() {
    let server = TestServer::start();
    let client = server.driver().await;
    let schema = "CREATE TABLE t (id bigint, tags text[], due timestamptz, weight float8)";
    client.batch_execute(schema).await.unwrap();
    let due = std::time::UNIX_EPOCH + std::time::Duration::from_micros(1_700_000_000_000_001);
    let sql = "INSERT INTO t VALUES ($1, $2, $3, $4) RETURNING *";
    let row = client
        .query_one(sql, &[&7_i64, &vec!["a b"], &due, &None::<f64>])
        .await
        .unwrap();
    let found = (row.get(0), row.get(1), row.get(2), row.get(3));
    assert_eq!(found, (7_i64, vec!["a b"], due, None::<f64>));
}
