//! Rows with every common type. Their values follow from their number, so a copy that has changed one
//! shows even if both servers agree.

use super::Engine;

/// Every write with a multiple of this number includes a sample.
const INTERVAL: u64 = 20;

/// The type of each column, and its value in row `n`.
const POSTGRESQL: &[(&str, &str)] = &[
    ("smallint", "n % 30000"),
    ("integer", "NULLIF(n % 3, 0)"),
    ("real", "1234567 + n / 7.0"),
    ("double precision", "pi() * n"),
    ("numeric(40, 20)", "n / 7.0"),
    ("boolean", "n % 3 = 0"),
    ("char(12)", "n"),
    ("varchar(40)", "'büro 😀 ' || n"),
    ("text", "repeat(md5(n::text), 100)"),
    ("bytea", "decode('00ff' || md5(n::text), 'hex')"),
    ("date", "to_timestamp(n * 1000)"),
    ("time", "to_timestamp(n / 7.0)"),
    ("timestamptz", "to_timestamp(n / 7.0)"),
    ("interval", "n * interval '1.5 ms'"),
    ("uuid", "md5(n::text)"),
    ("jsonb", "jsonb_build_object('n', n)"),
    ("bigint[]", "ARRAY[n, -n]"),
    ("inet", "inet '10.0.0.0' + n"),
    ("bit(20)", "n"),
    ("int8range", "int8range(0, n)"),
];
const MARIADB: &[(&str, &str)] = &[
    ("TINYINT", "NULLIF(n % 3, 0)"),
    ("BIGINT UNSIGNED", "18446744073709551615 - n"),
    ("FLOAT", "1234567 + n"),
    ("DOUBLE", "SQRT(n)"),
    ("DECIMAL(40, 20)", "n * 0.12345678901234567891"),
    ("BIT(20)", "n % 1000000"),
    ("CHAR(32)", "MD5(n)"),
    ("VARCHAR(40) CHARSET utf8mb4", "CONCAT(_utf8mb4'büro 😀 ', n)"),
    ("TEXT", "REPEAT(MD5(n), 10)"),
    ("BLOB", "UNHEX(CONCAT('00FF', MD5(n)))"),
    ("DATE", "FROM_DAYS(700000 + n % 100000)"),
    ("TIME(6)", "SEC_TO_TIME(n * 0.000123)"),
    ("DATETIME(6)", "FROM_UNIXTIME(n * 1.000123)"),
    ("TIMESTAMP(6) NULL", "FROM_UNIXTIME(n * 1.000123)"),
    ("YEAR", "2000 + n % 100"),
    ("ENUM('a', 'b', 'c')", "1 + n % 3"),
    ("SET('a', 'b', 'c')", "n % 7"),
    ("JSON", "JSON_OBJECT('n', n)"),
    ("UUID", "CONCAT('00000000-0000-4000-8000-', LPAD(n, 12, '0'))"),
    ("POINT", "POINT(n, SQRT(n))"),
];
const REDIS_WRITE: &str = "local n = ARGV[1] local call = redis.call call('SET', 's' .. n, string.char(0, 255) .. n, 'EX', 999999) \
    call('HSET', 'hash', n, n) call('ZADD', 'sorted', n / 7, n) call('RPUSH', 'l' .. n, n, 'x') call('XADD', 'stream', n, 'n', n) \
    call('SETBIT', 'bits', n, 1) return call('SADD', 'ledger', n)";
const REDIS_IS_INTACT: &str = "call('GET', 's' .. n) == string.char(0, 255) .. n and call('TTL', 's' .. n) > 0 \
    and call('HGET', 'hash', n) == n and tonumber(call('ZSCORE', 'sorted', n)) == n / 7 \
    and table.concat(call('LRANGE', 'l' .. n, 0, -1)) == n .. 'x' and #call('XRANGE', 'stream', n, n) == 1 \
    and call('GETBIT', 'bits', n) == 1";

impl Engine {
    /// Joins a text for each column, which is made from its name, type and value.
    fn columns(self, separator: &str, text: impl Fn(&str, &str, &str) -> String) -> String {
        let columns = if self == Self::MariaDb { MARIADB } else { POSTGRESQL };
        let mut texts = Vec::new();
        for (at, (kind, value)) in columns.iter().enumerate() {
            let value = if self == Self::MariaDb { format!("({value})") } else { format!("({value})::{kind}") };
            texts.push(text(&format!("c{at}"), kind, &value));
        }
        texts.join(separator)
    }

    pub(super) fn schema(self) -> String {
        let columns = self.columns(", ", |name, kind, _| format!("{name} {kind}"));
        let versioning = if self == Self::MariaDb { "WITH SYSTEM VERSIONING" } else { "" };
        format!(
            "CREATE TABLE ledger (n bigint PRIMARY KEY); CREATE TABLE samples (n bigint PRIMARY KEY, {columns}) {versioning};"
        )
    }

    /// Returns the statements that write a number in one transaction.
    pub(super) fn insertion(self, number: u64) -> String {
        let has_sample = number.is_multiple_of(INTERVAL);
        if self == Self::Redis {
            return if has_sample {
                format!("EVAL \"{REDIS_WRITE}\" 0 {number}")
            } else {
                format!("SADD ledger {number}")
            };
        }
        let plain = format!("INSERT INTO ledger VALUES ({number});");
        if !has_sample {
            return plain;
        }
        let values = self.columns(", ", |_, _, value| value.to_owned());
        let mut sample = format!("INSERT INTO samples SELECT n, {values} FROM ledger WHERE n = {number};");
        if self == Self::MariaDb && number.is_multiple_of(2 * INTERVAL) {
            // This row remains only in the table's history.
            sample += &format!(" DELETE FROM samples WHERE n = {number};");
        }
        format!("BEGIN; {plain} {sample} COMMIT;")
    }

    /// Returns a query for the numbers whose rows are present and unchanged.
    pub(super) fn intact_numbers(self) -> String {
        let (history, equals) = match self {
            Self::Redis => {
                return format!(
                    "EVAL \"local call, found = redis.call, {{}} for _, n in ipairs(call('SMEMBERS', 'ledger')) do \
                    if n % {INTERVAL} ~= 0 or {REDIS_IS_INTACT} then table.insert(found, n) end end return found\" 0"
                );
            }
            Self::MariaDb => ("FOR SYSTEM_TIME ALL", "<=>"),
            Self::PostgreSql | Self::Paf => ("", "IS NOT DISTINCT FROM"),
        };
        let is_intact = self.columns(" AND ", |name, _, value| format!("{name} {equals} {value}"));
        format!(
            "SELECT n FROM ledger WHERE n % {INTERVAL} <> 0 OR n IN (SELECT n FROM samples {history} WHERE {is_intact});"
        )
    }
}
