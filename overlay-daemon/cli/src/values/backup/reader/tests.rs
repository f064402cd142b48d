use futures::FutureExt;
use tar::Builder;

use super::*;

const LINES: &[u8] = b"{\"key\":\"limits/rate\",\"data_base64\":\"MTAw\"}\n";
const PREFIX: &[u8] = br#"{"prefix":"limits/*","remembers_since":"2027-01-05T11:42:28Z","later":1}"#;
const LARGE: &[u8] = b"a large content";

fn pack(files: &[(&str, &[u8])]) -> Vec<u8> {
    let mut archive = Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = Header::new_gnu();
        header.set_size(content.len() as u64);
        archive.append_data(&mut header, path, *content).unwrap();
    }
    archive.into_inner().unwrap()
}

fn sample() -> Vec<u8> {
    let checksums = format!("{}\n{}\n", format::checksum_line(INDEX, LINES), format::checksum_line(ORIGIN, PREFIX));
    let object = format::object_path(ObjectName::of(LARGE));
    pack(&[(&object, LARGE), (INDEX, LINES), (ORIGIN, PREFIX), (CHECKSUMS, checksums.as_bytes())])
}

/// Returns the backup, and how many objects it has.
fn read(archive: &[u8]) -> Result<(Backup, usize), ReadError> {
    let reading = async {
        let mut reader = Reader::new(archive);
        let mut objects = 0;
        while let Some(name) = reader.next_object().await? {
            reader.verify(name).await?;
            objects += 1;
        }
        Ok((reader.finish().await?, objects))
    };
    reading.now_or_never().unwrap()
}

fn is_sample((backup, objects): &(Backup, usize)) -> bool {
    let has_prefix = backup.origin.as_ref().is_some_and(|origin| origin.prefix.as_str() == "limits/*");
    backup.index == LINES && has_prefix && *objects == 1
}

#[test]
fn a_changed_bit_is_found_unless_it_means_nothing() {
    let sample = sample();
    assert!(is_sample(&read(&sample).unwrap()));
    for (position, byte) in sample.iter().enumerate() {
        let mut changed = sample.clone();
        changed[position] ^= 1 << (position % 8);
        // The padding after a file has no meaning, and a header's checksum may begin with a zero or with a space.
        let is_padding = *byte == 0 || (position % BLOCK_BYTES == 148 && changed[position] == b' ');
        match read(&changed) {
            Ok(backup) => assert!(is_padding && is_sample(&backup), "byte {position}"),
            Err(error) => assert!(matches!(error, ReadError::Damaged(_) | ReadError::Edited(_)), "{position}: {error}"),
        }
    }
}

#[test]
fn a_backup_that_is_cut_off_before_its_end_is_incomplete() {
    let sample = sample();
    for length in 0..sample.len() - BLOCK_BYTES {
        assert!(matches!(read(&sample[..length]), Err(ReadError::CutOff)), "{length} bytes");
    }
}

#[test]
fn a_backup_may_be_in_a_deep_folder_among_other_files() {
    let paths = [INDEX, "._values.v1.ndjson", "values.v1.ndjson~", ORIGIN, &format::object_path(ObjectName::of(LARGE))];
    let paths = paths.map(|path| format!("./{}/{path}", "folder".repeat(30)));
    let contents = [LINES, b"of macOS", b"of an editor", PREFIX, LARGE];
    let files: Vec<_> = paths.iter().map(String::as_str).zip(contents).collect();
    assert!(is_sample(&read(&pack(&files)).unwrap()));
    assert!(is_sample(&read(&[&sample()[..], b"values saved: 1\n"].concat()).unwrap()));
}

#[test]
fn a_refusal_names_its_cause() {
    let mut huge = Header::new_gnu();
    huge.set_path(INDEX).unwrap();
    huge.set_size(600 << 20);
    huge.set_cksum();
    let mut link = huge.clone();
    link.set_entry_type(EntryType::Symlink);
    link.set_size(0);
    link.set_cksum();
    for (archive, cause) in [
        (huge.as_bytes().to_vec(), "at most 512 MiB"),
        (link.as_bytes().to_vec(), "is a link"),
        ([sample(), sample()].concat(), "twice"),
        ([&sample()[..], &sample()[..2 * BLOCK_BYTES]].concat(), "incomplete"),
        (pack(&[(INDEX, LINES), (INDEX, LINES)]), "twice"),
        (pack(&[("values.v2.ndjson", LINES)]), "later version"),
        (pack(&[("notes", LINES)]), "without values.v1.ndjson"),
        (pack(&[(INDEX, LINES), (ORIGIN, b"{}")]), "backup.json"),
        (b"\x28\xb5\x2f\xfd".repeat(200), "unzstd"),
        (LINES.to_vec(), "value replace"),
        (LINES.repeat(20), "value replace"),
    ] {
        let error = read(&archive).err().unwrap().to_string();
        assert!(error.contains(cause), "{cause}: {error}");
    }
}
