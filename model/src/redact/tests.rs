use super::*;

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
    let secrets = Secrets::none()
        .with_arguments(&[
            "postgres://postgres:postgres@db",
            "me:a@db",
            "--password",
            "b c",
        ])
        .with_variable("MYSQL_PWD", "s3cret")
        .with_variable("PGPASSWORD", "5432")
        .with_variable("PWD", "/srv/app")
        .with_passwords_in("url = 'mysql://me:Tr0ub4dor@db'");
    check(
        &secrets,
        "a postgres on 5432 in /srv/app: me:<a>@db --password <b c> <s3cret> <Tr0ub4dor>",
    );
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
    ] {
        let text = unit.repeat(20_000) + "@";
        assert!(mask(&text).len() <= 2 * text.len());
    }
}
