//! Reads the configuration file by the server's rules: with includes, quotation marks and escapes.

use std::{
    fs::File,
    io::Read as _,
    path::{Path, PathBuf},
};

use crate::databases::tools::OUTPUT_BYTES_MAX;

/// Ends a cycle of includes.
const FILES_MAX: usize = 64;
/// The settings that name the data, with their defaults.
pub const DATA_FILES: [(&str, &str); 3] =
    [("dbfilename", "dump.rdb"), ("appenddirname", "appendonlydir"), ("appendfilename", "appendonly.aof")];

type Word = Vec<u8>;

struct Directive {
    name: String,
    arguments: Vec<Word>,
}

#[derive(Default)]
pub struct Configuration {
    pub file: String,
    /// The server's working directory.
    pub dir: PathBuf,
    directives: Vec<Directive>,
    files_read: usize,
}

impl Configuration {
    pub fn read(file: &str, dir: PathBuf) -> Self {
        let mut configuration = Self { file: file.to_owned(), dir, ..Self::default() };
        configuration.include(Path::new(file));
        configuration.include(&configuration.dir.join(configuration.value("aclfile", "/dev/null")));
        configuration
    }

    fn include(&mut self, file: &Path) {
        self.files_read += 1;
        let mut text = Vec::new();
        // The server itself reports a file that cannot be read.
        if self.files_read > FILES_MAX
            || File::open(file).and_then(|file| file.take(OUTPUT_BYTES_MAX).read_to_end(&mut text)).is_err()
        {
            return;
        }
        for line in text.split(|byte| *byte == b'\n').filter(|line| !line.trim_ascii().starts_with(b"#")) {
            let words = split(line);
            let [name, first, ..] = words.as_slice() else { continue };
            let path = self.dir.join(&*String::from_utf8_lossy(first));
            match String::from_utf8_lossy(name).to_lowercase().replace("primary", "master").as_str() {
                "dir" => self.dir = path,
                "include" => {
                    for file in glob::glob(&path.to_string_lossy()).into_iter().flatten().flatten() {
                        self.include(&file);
                    }
                }
                name => self.directives.push(Directive { name: name.to_owned(), arguments: words[1..].to_vec() }),
            }
        }
    }

    fn last(&self, name: &str) -> Option<Word> {
        self.directives.iter().rfind(|directive| directive.name == name)?.arguments.first().cloned()
    }

    pub fn value(&self, name: &str, default: &str) -> String {
        self.last(name).map_or(default.to_owned(), |value| String::from_utf8_lossy(&value).into_owned())
    }

    pub fn data_files(&self) -> [String; 3] {
        DATA_FILES.map(|(name, default)| self.value(name, default))
    }

    pub fn is_append_only(&self) -> bool {
        self.value("appendonly", "no").eq_ignore_ascii_case("yes")
    }

    /// Returns the arguments of `AUTH` that may log in an administrator, the most likely first.
    pub fn credentials(&self) -> Vec<Vec<Word>> {
        let mut found = Vec::new();
        if let Some(password) = self.last("requirepass") {
            found.push(vec![password]);
        }
        for Directive { arguments, .. } in self.directives.iter().filter(|directive| directive.name == "user") {
            let Some((user, rules)) = arguments.split_first() else { continue };
            if rules.iter().any(|rule| matches!(rule.as_slice(), b"+@all" | b"allcommands" | b"+@admin")) {
                let passwords = rules.iter().filter_map(|rule| rule.strip_prefix(b">"));
                found.extend(passwords.map(|password| vec![user.clone(), password.to_vec()]));
            }
        }
        // This is the only password that stays readable after `ACL SAVE`.
        if let Some(password) = self.last("masterauth") {
            found.push(self.last("masteruser").into_iter().chain([password]).collect());
        }
        found
    }
}

fn split(line: &[u8]) -> Vec<Word> {
    let mut rest = line.trim_ascii();
    let mut words = Vec::new();
    while !rest.is_empty() {
        let mut word = Word::new();
        let mut quote = None;
        while let Some(&byte) = rest.split_off_first() {
            match (quote, byte) {
                (None, b'"' | b'\'') => quote = Some(byte),
                (None, _) if byte.is_ascii_whitespace() => break,
                (Some(closing), _) if byte == closing => break,
                (Some(b'"'), b'\\') => word.extend(unescape(&mut rest)),
                (Some(b'\''), b'\\') if rest.starts_with(b"'") => word.extend(rest.split_off_first()),
                _ => word.push(byte),
            }
        }
        words.push(word);
        rest = rest.trim_ascii_start();
    }
    words
}

/// Consumes what follows a backslash between double quotation marks.
fn unescape(rest: &mut &[u8]) -> Option<u8> {
    if let [b'x', high, low, tail @ ..] = *rest
        && let (Some(high), Some(low)) = (char::from(*high).to_digit(16), char::from(*low).to_digit(16))
    {
        *rest = tail;
        return u8::try_from(high * 16 + low).ok();
    }
    Some(match *rest.split_off_first()? {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'a' => 0x07,
        b'b' => 0x08,
        other => other,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn words_are_unquoted_as_by_the_server() {
        let words = split(br#" a\b "c \"\xc3\xbc\\\n" 'd\'\n' "" "#);
        assert_eq!(words, [r"a\b", "c \"ü\\\n", r"d'\n", ""].map(str::as_bytes));
    }

    #[test]
    fn passwords_are_found_in_included_files_and_in_the_acl_file() {
        let dir = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| std::fs::write(dir.path().join(name), text).unwrap();
        write("main", "requirepass old\r\ninclude *.conf\n# requirepass comment\naclfile users\nprimaryauth last");
        write("secret.conf", "REQUIREPASS \"new\"\n");
        write("users", "user app on >weak +get\nuser admin on >strong +@all\ninclude users");
        let found =
            Configuration::read(&dir.path().join("main").to_string_lossy(), dir.path().to_owned()).credentials();
        let mut found: Vec<String> = found.iter().map(|words| String::from_utf8(words.join(&b' ')).unwrap()).collect();
        found.dedup();
        assert_eq!(found, ["new", "admin strong", "last"]);
    }
}
