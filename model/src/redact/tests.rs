use super::*;
use crate::{Dialect, Value};

/// Checks that exactly the parts between `<` and `>` are masked, and that masking is idempotent.
#[track_caller]
fn check(secrets: &Secrets, marked: &str) {
    let pieces = marked.split(['<', '>']).enumerate();
    let expected: String = pieces
        .map(|(at, piece)| if at % 2 == 0 { piece } else { MASK })
        .collect();
    assert_eq!(secrets.mask(&marked.replace(['<', '>'], "")), expected);
    assert_eq!(secrets.mask(&expected), expected);
}

#[test]
fn passwords_are_recognized_by_their_context() {
    for marked in [
        "cannot reach postgresql://app:<s3cr@t>@db:5432/x: refused",
        "postgres://app:<a/b#c?d>@db/x and mysql://me@corp:<p%40ss>@db",
        "postgres://app:<12/34>@db redis://:<x>@cache 'postgres://a:<b'c d>@db'",
        "https://proxy/?to=postgres://a:<b>@db",
        r#"["postgres://a:<b>@db", "c@d"]"#,
        "at `postgres://app:<trunc>`",
        "jdbc:postgresql://db:5432/x?user=a@b&password=<x&1>&sslmode=off",
        "jdbc:sqlserver://db:1433;password={<a;b>};user=b",
        "Server=db;Pwd=<x>;Uid=me",
        "new Pool({ user: 'app', password: '<hunter2x>' })",
        "host=db password=<s3,c;r)et> user=app sslpassword=<é>",
        r"host=db password = <secret> PASSWORD = '<it\'s a secret>' password=<a\ b> port=1",
        "invalid value 'password=<x>': no",
        "PGPASSWORD=<x> MYSQL_PWD=\"<a b>\" psql --password <y> --db-password=<z> -h db",
        r#"command = ["psql", "--password", "<a b>", "password=\"<c d>\""]"#,
        r#"{"password": "<x>"} connect(password='<y>')"#,
        "SELECT dblink('host=db password=''<a b>'' port=1'), dblink('password=<c>')",
        "UPDATE t SET password = '<it''s>', \"password\" = E'<x>' WHERE password =\n '<y>'",
        "CREATE ROLE a PASSWORD '<x>'; CREATE USER b IDENTIFIED BY '<y>'",
        "IDENTIFIED WITH caching_sha2_password BY '<x>', c IDENTIFIED BY \"<y>\"",
        "ALTER ROLE a PASSWORD E'<x>'; SET PASSWORD FOR a = PASSWORD('<y>')",
        "new Sequelize('db', 'u', '<pw>', { host: 'db' }); mysqli_connect($h, $u, '<p,w)>', 'db')",
        "new PDO(\n  'mysql:host=db',\n  env('A', ''),\n  $_ENV['B'] ?? \"<é>\"\n)",
        "mysqli_real_connect($c, '', 'u', '<x>'); DriverManager.getConnection(url, \"u\", \"<y>\")",
        "$pass = '<x>'; $dbpass = \"<y>\"; DB_PASS='<z>'; { pass: '<x>', 'dbPass': '<y>' }",
        "password='<unclosed quote>\nnext line",
    ] {
        check(&Secrets::none(), marked);
    }
    assert_eq!(mask("['pass' => 'x']"), "['pass' => '***']");
}

#[test]
fn ordinary_text_is_unchanged() {
    for plain in [
        "UPDATE users SET password = :new, old_password = password WHERE password = $1",
        "SET password=$1,pwd=?,passwd=%s,password=%(new)s,password=:row.hash,password=NULL",
        "SET password = crypt($1, gen_salt('bf')), password = '' WHERE a.password = b.hash",
        "SET a = 1,\n  password = excluded.password AND password = @p AND password = $2::text",
        "UPDATE users SET password =…",
        "CREATE TABLE t (password text, password_hash text DEFAULT 'x')",
        "the password was wrong for \"password\", 'password'",
        "unexpected argument '--password' found; psql --no-password db --password -h db",
        "SET bypass = 'x', pass = pass + 1; pass=2; tests pass 'x'; pass('x'); --pass x",
        "PWD=/srv OLDPWD=/ if password == other",
        "https://example.org/a:b@c http://host:80/@me postgres://[::1]:5432/a@b",
        "postgres://db:5432, mail to a@b.c; sqlite://:memory: postgres://host:port/db",
        "connect(host='h', user='u', dbname='d'); connect(a, b); f('x'); connect(a, b, { c: 'd' })",
        "://",
        "password=",
    ] {
        assert_eq!(mask(plain), plain);
    }
}

#[test]
fn known_values_are_masked_anywhere() {
    let secrets = Secrets::none().with("hunter22").with("hunter").with("abc");
    check(&secrets, "<hunter22>, <hunter>, abc, <hunt>…, …<er22>, hu…");
    assert_eq!(format!("{secrets:?}"), "Secrets(2)");
    let url = Secrets::none().with_connection_string("postgresql://app:p%40ss%21@db/x");
    check(&url, "refused <p@ss!> and <p%40ss%21>");
    let keywords = Secrets::none().with_connection_string("host=db password='two words'");
    check(&keywords, "said <two words>");
}

#[test]
fn collected_passwords_do_not_mask_ordinary_words() {
    let mut secrets = Secrets::none();
    secrets.add_arguments(&[
        "postgres://postgres:postgres@db",
        "me:a@db",
        "--password",
        "b c",
    ]);
    secrets.add_variable("MYSQL_PWD", "s3cret");
    secrets.add_variable("PGPASSWORD", "5432");
    secrets.add_variable("PWD", "/srv/app");
    secrets.add_text("url = 'mysql://me:Tr0ub4dor@db'");
    check(
        &secrets,
        "a postgres on 5432 in /srv/app: me:<a>@db --password <b c> <s3cret> <Tr0ub4dor>",
    );
}

#[test]
fn the_user_name_of_a_url_can_be_its_credential() {
    for marked in [
        "init(dsn='https://<examplePublicKey>@errors.example.org/1')",
        "https://<123e4567-e89b-12d3-a456-426614174000>@host nats://<a%2Bb=>@host",
        "https://<key>:@host https://<9f8e7d6c5b4a>:<x-oauth-basic>@host amqp://shop:<pw>@host",
        "postgresql://postgres@db mysql+pymysql://root@db https://example.org/@me https://@host",
    ] {
        check(&Secrets::none(), marked);
    }
    let mut secrets = Secrets::none();
    secrets.add_variable("TRACKER", "https://9f8e7d6c5b4a@errors.example.org/1");
    check(&secrets, "sent with <9f8e7d6c5b4a>");
}

#[test]
fn hostile_text_takes_linear_time() {
    for unit in [
        "://",
        "://a:1/",
        "://a:b/",
        "password",
        "pwd-",
        "pwd=$1,",
        "pwd=a&abc=",
        "pwd '",
        "pwd x",
        "pdo(",
        "pass=",
        "token=",
        "token='",
        "token: a",
        "Bearer ",
        "sk-",
        "$2a$",
        "-----BEGIN PRIVATE KEY-----",
    ] {
        let text = unit.repeat(20_000) + "@";
        assert!(mask(&text).len() <= 2 * text.len());
    }
}

const SECRET: &str = "Zq9-hidden-4f9a";

/// Checks that `add` has found [`SECRET`], and no other value that these tests use.
#[track_caller]
fn assert_finds(add: impl FnOnce(&mut Secrets)) {
    let mut secrets = Secrets::none();
    add(&mut secrets);
    assert!(!secrets.mask(SECRET).contains("Zq9"));
    assert_eq!(secrets.mask("order-77-visible"), "order-77-visible");
}

#[test]
fn one_definition_applies_to_every_place() {
    let secret = "password PGPASSWORD newPassword2 password_hash passwordDigest api_key X-Api-Key \
        APIKey stripe_secret clientSecret access_token csrfmiddlewaretoken X-CSRFToken provider-key \
        Authorization session_key sessionid private_key_pem AWS_SECRET_ACCESS_KEY recovery_codes";
    let public = "id user_id primary_key foreignKey Idempotency-Key idempotency_token sort_key \
        token_id api_key_name fencing_token monkey author passenger bypass content_hash";
    let names = secret.split(' ').map(|name| (name, true));
    for (name, is_secret) in names.chain(public.split(' ').map(|name| (name, false))) {
        let places: [&dyn Fn(&mut Secrets); 8] = [
            &|s| s.add_variable(name, SECRET),
            &|s| s.add_arguments(&[format!("--{name}={SECRET}")]),
            &|s| s.add_arguments(&[format!("cd app && serve --{name} '{SECRET}'")]),
            &|s| s.add_header(name, SECRET),
            &|s| s.add_request(&format!("/?a=1&{name}={SECRET}"), ""),
            &|s| s.add_response(&format!(r#"{{"a": [{{"{name}": "{SECRET}"}}]}}"#)),
            &|s| s.add_column("t", name, &Value::text(SECRET)),
            &|s| s.add_text(&format!("{{'{name}': '{SECRET}'}}")),
        ];
        for (place, add) in places.iter().enumerate() {
            let mut secrets = Secrets::none();
            add(&mut secrets);
            assert_eq!(
                secrets.mask(SECRET) != SECRET,
                is_secret,
                "{name} in {place}"
            );
        }
    }
}

#[test]
fn ordinary_values_are_no_secrets() {
    let mut secrets = Secrets::none();
    let values = [
        "1",
        "a",
        "true",
        "FALSE",
        "postgres",
        "worker-1",
        "access_token",
        "1767225600000",
        "$TOKEN",
    ];
    for value in values.into_iter().chain(["2026-12-29 12:00:00+00"]) {
        secrets.add_variable("API_TOKEN", value);
        secrets.add_column("lease", "token", &Value::text(value));
    }
    secrets.add_column("job", "key", &Value::text("order-77-visible"));
    secrets.add_response(r#"{"password": ["This field is required."]}"#);
    assert_eq!(secrets, Secrets::none());
}

#[test]
fn a_command_keeps_all_but_its_secrets() {
    let mut secrets = Secrets::none();
    secrets.add_arguments(&["--server", "API_KEY='Zq9 hidden' node app.js --port 1"]);
    check(
        &secrets,
        r"--server 'API_KEY='\''<Zq9 hidden>'\'' node app.js --port 1'",
    );
}

#[test]
fn the_secrets_of_http_messages_are_found() {
    assert_finds(|s| s.add_header("Cookie", &format!("theme=dark; any={SECRET}")));
    assert_finds(|s| s.add_header("Set-Cookie", &format!("a={SECRET}; Path=order-77-visible")));
    assert_finds(|s| s.add_header("Authorization", &format!("ApiKey {SECRET}")));
    assert_finds(|s| s.add_header("Authorization", "Basic ZXZlOlpxOS1oaWRkZW4tNGY5YQ=="));
    assert_finds(|s| s.add_request("/", &format!("a=order-77-visible&user%5Bpwd%5D={SECRET}")));
    assert_finds(|s| s.add_request("/", &format!(r#"{{"token": {{"value": "{SECRET}"}}}}"#)));
    let head = "--b\r\nContent-Disposition: form-data; name=\"password1\"\r\n\r\n";
    assert_finds(|s| s.add_request("/", &format!("{head}{SECRET}\r\n--b--")));
    let hook = format!("https://example.org/hooks/{SECRET}-{SECRET}");
    let mut secrets = Secrets::none();
    secrets.add_variable("SLACK_WEBHOOK_URL", &hook);
    check(&secrets, &format!("POST /hooks/<{SECRET}-{SECRET}>"));
    assert_finds(|s| s.add_arguments(&["curl", "-H", &format!("Cookie: a={SECRET}")]));
}

#[test]
fn the_values_of_secret_columns_are_found_in_statements() {
    let arguments = ["order-77-visible", SECRET].map(Value::text);
    for sql in [
        r#"SELECT 1 FROM t WHERE a = $1 AND "t"."apiKey" = $2::VARCHAR"#,
        "SELECT 1 FROM t WHERE lower(t.token::text) <> $2 OR a = $1",
        "SELECT 1 FROM t WHERE $2 = t.token AND a IN ($1)",
        "DELETE FROM public.authtoken_token WHERE key IN ('x', $2) AND a = $1",
        "UPDATE t SET password = crypt($2, gen_salt('bf')), a = $1",
        "UPDATE t SET token = CASE WHEN id = $1 THEN $2 ELSE NULL END WHERE id = $1",
        "INSERT INTO s.t (a, token) VALUES (f(1, 2), NULL), ($1, $2) RETURNING a",
        "INSERT INTO t (a, token) SELECT p0, p1 FROM (VALUES ($1, $2, 0)) AS v (p0, p1, n)",
        "INSERT INTO t (a, token) SELECT $1, $2",
        "INSERT INTO setting (name, value) VALUES ('title', $1), ('smtp_password', $2)",
        r#"INSERT INTO t VALUES ($1, '{"secret": "Zq9-hidden-4f9a"}')"#,
    ] {
        println!("{sql}");
        assert_finds(|s| s.add_sql(sql, &arguments, Dialect::Postgres));
    }
    let sql = "UPDATE `t` SET `a` = ?, `t`.`reset_token` = ?";
    assert_finds(|s| s.add_sql(sql, &arguments, Dialect::MySql));
}

#[test]
fn a_secret_is_masked_in_every_encoding() {
    let secrets = Secrets::none().with("it's \"a\"&b/é\\9").with("4f9a-77xy");
    for marked in [
        r#"VALUES ('<it''s "a"&b/é\9>', '<it\'s "a"&b/é\\9>')"#,
        r#"["<it's \"a\"\u0026b\/\u00e9\\9>"]"#,
        "?a=<it%27s+%22a%22%26b%2F%c3%a9%5C9>&b",
        "<it&#x27;s &quot;a&#34;&amp;b/é\\9>",
        "sh -c '<it'\\''s\n  \"a\"&b/é\\9>'",
        "LIKE '%<4f9a-77xy>%', <4F9A-77XY>, <4f9a-7>... \\x<346639612d37377879>",
        "dXNlcjo0<ZjlhLTc3>eHk=",
    ] {
        check(&secrets, marked);
    }
}

#[test]
fn secrets_are_recognized_by_their_name_or_form() {
    for marked in [
        "stripe.api_key = \"<s3cret>\"; headers = {'X-Auth-Token': '<abcdef-ghij>'}",
        "GET /a?access_token=<ab12cd34>&page=2 X-Api-Key: <ab12cd34>",
        "Key (reset_token)=(<ab12cd34>) already exists",
        "Authorization: Bearer <ab12.cd34>, Basic <ZXZlOmh1bnRlcg==>",
        "(1, <$2b$12$abcdefghijklmnopqrstuv>, <pbkdf2_sha256$600000$salt$aGFzaA==>)",
        "<eyJhbGciOiJIUzI1NiJ9.eyJzdWIiOiIxIn0.c2ln> https://<0123456789abcdef>@example.org",
        "-----BEGIN RSA PRIVATE KEY-----\n<MIIEowIBAAKC>\\n<AQEAx4fm+/==>\n-----END RSA PRIVATE KEY-----",
        "SET token = 'a', token = token + 1 WHERE t1.token=t2.lease_token AND token::text = $1",
        r#"WHERE "a"."api_key" = "other_table"."api_key" AND "token" = "next_token""#,
        "charge(api_key=settings.KEY, token=sha256sum(x)); Basic usage; task-force-of-20-people",
    ] {
        check(&Secrets::none(), marked);
    }
}

#[test]
fn the_secrets_of_an_application_can_be_told_apart() {
    let mut secrets = Secrets::none();
    for number in 0..1000 {
        secrets.add_column(
            "users",
            "password",
            &Value::text(format!("{SECRET}-{number}")),
        );
    }
    let [first, last] = [1, 999].map(|n| secrets.mask(&format!("password = '{SECRET}-{n}'")));
    assert!(first.starts_with("password = '***") && !last.contains("Zq9"));
    assert_ne!(first, last);
    assert_eq!(secrets.mask(&first), first);
}

#[test]
fn the_ids_of_sessions_and_the_values_of_secret_settings_are_secrets() {
    const ID: &str = "Zq9aaBBccDDeeFF11";
    let is_secret = |kind: Option<Kind>| kind.is_some_and(|kind| kind.admits(ID));
    assert!(is_secret(Kind::of_column("sessions", "id")));
    assert!(!is_secret(Kind::of_column("orders", "id")));
    assert!(is_secret(Kind::of_setting("value", "smtp_password")));
    assert!(!is_secret(Kind::of_setting("value", "site_title")));
    assert!(
        ["GH_PAT", "STRIPE_SK"]
            .map(Kind::of)
            .into_iter()
            .all(is_secret)
    );
    assert!(is_secret(Kind::of_parameter("code")));
    assert!(!is_secret(Kind::of("code")));
}

#[test]
fn the_elements_of_xml_are_fields() {
    let text = format!("<a><name>order-77-visible</name><x:password>{SECRET}</x:password></a>");
    assert_eq!(Secrets::none().mask(&text), text.replace(SECRET, MASK));
}

/// Returns four sets of secrets, each of which has seen `value` in a column named `key` in a
/// different way: as a single value, in a row, in an `INSERT`, and in a `WHERE` clause.
fn with_key(table: &str, value: &str) -> [Secrets; 4] {
    let row = [Value::text(value)];
    let mut all: [Secrets; 4] = Default::default();
    all[0].add_column("", "Key", &row[0]);
    all[1].add_table_row(table, &["key"], &row);
    all[2].add_sql(
        &format!("INSERT INTO {table} (`key`) VALUES (?)"),
        &row,
        Dialect::MySql,
    );
    all[3].add_sql(
        &format!(r#"SELECT 1 FROM {table} t WHERE t."key" = $1"#),
        &row,
        Dialect::Postgres,
    );
    all
}

#[test]
fn a_generated_key_is_masked_in_any_table() {
    for key in [
        "u0vq3kzt8hw1mc5ynr7bd2xj9fa4lse6",
        "hRtWqLzoPbnXaKeV",
        "mosetrinaqulbedwapicorfu",
        "x7K-q2m_Zp4",
        "invitation_to_the_team_x7Kq2mZp",
        "41907a35",
        "1b9d6bcd-bbfd-4b2d-9b5d-ab8dfbbd4bed",
        "8301957264019385",
    ] {
        for secrets in with_key("invitation", key) {
            let text = format!("POST /accept/{key}/?next={key} with $1 = '{key}'");
            let replacement = secrets.mask(key);
            assert!(is_mask(&replacement), "{key}");
            assert_eq!(secrets.mask(&text), text.replace(key, &replacement));
        }
    }
}

#[test]
fn a_key_that_is_a_name_stays_readable() {
    for key in [
        "site_title",
        "oauth2_client_timeout",
        "feature.s3.uploads.enabled",
        "enableOAuth2LoginForAllAccounts",
        "AWS_S3_BUCKET",
        "user:12345678:profile",
        "report:2026-12-29T10:00:00Z",
        "PROJ-1234",
        "Welcome message-of-the-day",
    ] {
        for secrets in with_key("setting", key) {
            check(&secrets, &format!("WHERE key = '{key}'"));
        }
    }
}

#[test]
fn a_chosen_key_is_masked_in_a_request_and_in_a_table_of_secrets() {
    let key = "my-secret2026-signing-key";
    let mut all: [Secrets; 3] = Default::default();
    all[0].add_request(&format!("/?key={key}"), "");
    all[1].add_request("/", &format!(r#"{{"key": "{key}"}}"#));
    all[2].add_table_row("secret_store", &["key"], &[Value::text(key)]);
    for secrets in all {
        assert!(is_mask(&secrets.mask(key)));
    }
}

#[test]
fn a_uuid_is_one_secret_with_and_without_its_hyphens() {
    let spellings = [
        "1b9d6bcd-bbfd-4b2d-9b5d-ab8dfbbd4bed",
        "1b9d6bcdbbfd4b2d9b5dab8dfbbd4bed",
    ];
    let [first, second] = spellings.map(|key| with_key("invitation", key));
    let masked = first[0].mask(spellings[1]);
    assert!(is_mask(&masked));
    assert_eq!(second[0].mask(spellings[0]), masked);
}

#[test]
fn a_shortened_secret_does_not_take_the_rest_of_its_line() {
    for marked in [
        "insert into kv: key = '<1b9d6bcd-bbfd-4b2d-9b>…",
        "SET api_key = '<Zq9-hid>…   1 row: 'a'",
        "SET password = '<hunt>…   1 row",
    ] {
        check(&Secrets::none(), marked);
    }
}
