//! What a file is, according to its first bytes.

use std::fmt;

/// How many of a file's first bytes [`FileKind::of`] needs.
pub(super) const HEAD_BYTES: u64 = 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FileKind {
    Empty,
    Archive(ArchiveFormat),
    /// HTML or XML, such as the error page of a download.
    WebPage,
    Script,
    /// An ELF file, with the name of its processor.
    LinuxProgram(&'static str),
    /// An ELF file that ends before its code does.
    TruncatedProgram,
    /// A program for the operating system of this name.
    OtherSystemsProgram(&'static str),
    Unknown,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ArchiveFormat {
    name: &'static str,
    offset: usize,
    magic: &'static [u8],
    /// The command that unpacks a file of this format.
    unpack: &'static str,
    /// Whether the format only compresses one file, which may be a tar archive.
    is_compression: bool,
}

const ARCHIVE_FORMATS: [ArchiveFormat; 9] = [
    ArchiveFormat { name: "gzip", offset: 0, magic: b"\x1f\x8b", unpack: "gzip -dc", is_compression: true },
    ArchiveFormat { name: "xz", offset: 0, magic: b"\xfd7zXZ\0", unpack: "xz -dc", is_compression: true },
    ArchiveFormat { name: "bzip2", offset: 0, magic: b"BZh", unpack: "bzip2 -dc", is_compression: true },
    ArchiveFormat { name: "zstd", offset: 0, magic: b"\x28\xb5\x2f\xfd", unpack: "zstd -dc", is_compression: true },
    ArchiveFormat { name: "zip", offset: 0, magic: b"PK\x03\x04", unpack: "unzip", is_compression: false },
    ArchiveFormat { name: "7-Zip", offset: 0, magic: b"7z\xbc\xaf\x27\x1c", unpack: "7z x", is_compression: false },
    ArchiveFormat { name: "deb", offset: 0, magic: b"!<arch>\n", unpack: "ar x", is_compression: false },
    ArchiveFormat { name: "rpm", offset: 0, magic: b"\xed\xab\xee\xdb", unpack: "bsdtar -xf", is_compression: false },
    ArchiveFormat { name: "tar", offset: 257, magic: b"ustar", unpack: "tar -xf", is_compression: false },
];

impl ArchiveFormat {
    /// The command that unpacks the file at `path`, for a user to run. A single compressed file becomes `program`.
    pub(super) fn unpack_command(self, path: &str, program: &str) -> String {
        let file = crate::host::shell_quoting::quote(path);
        let is_tar = [".tar.", ".tgz", ".txz", ".tbz", ".tzst"].iter().any(|extension| path.contains(extension));
        match self.is_compression {
            true if is_tar => format!("tar -xf {file}"),
            true => format!("{} {file} >{program}.unpacked", self.unpack),
            false => format!("{} {file}", self.unpack),
        }
    }
}

impl FileKind {
    /// The kind of a file of `size` bytes that begins with `head`.
    pub(super) fn of(head: &[u8], size: u64) -> Self {
        let has_magic =
            |format: &ArchiveFormat| head.get(format.offset..).is_some_and(|rest| rest.starts_with(format.magic));
        match head {
            _ if size == 0 => Self::Empty,
            [b'#', b'!', ..] => Self::Script,
            [0x7f, b'E', b'L', b'F', ..] => Self::of_elf(head, size).unwrap_or(Self::TruncatedProgram),
            [0xce | 0xcf, 0xfa, 0xed, 0xfe, ..] | [0xca, 0xfe, 0xba, 0xbe, ..] => Self::OtherSystemsProgram("macOS"),
            [b'M', b'Z', ..] if head.contains(&0) => Self::OtherSystemsProgram("Windows"),
            _ if head.trim_ascii_start().starts_with(b"<") => Self::WebPage,
            _ => ARCHIVE_FORMATS.into_iter().find(has_magic).map_or(Self::Unknown, Self::Archive),
        }
    }

    /// `None` if the file ends within its header or a segment.
    fn of_elf(head: &[u8], size: u64) -> Option<Self> {
        let is_big_endian = *head.get(5)? == 2;
        let number = |offset: u64, length: usize| {
            let bytes = head.get(usize::try_from(offset).ok()?..)?.get(..length)?.iter();
            let append = |number: u64, byte: &u8| number << 8 | u64::from(*byte);
            Some(if is_big_endian { bytes.fold(0, append) } else { bytes.rev().fold(0, append) })
        };
        // The offsets of e_phoff, e_phentsize, p_offset and p_filesz, and the size of an address.
        let (table, entry_size, start, length, width) =
            if *head.get(4)? == 2 { (32, 54, 8, 32, 8) } else { (28, 42, 4, 16, 4) };
        let (table, count, entry_size) = (number(table, width)?, number(entry_size + 2, 2)?, number(entry_size, 2)?);
        let entries = (0..count).map(|index| table.saturating_add(index * entry_size));
        let mut ends = entries.map_while(|entry| {
            let field = |offset| number(entry.saturating_add(offset), width);
            Some(field(start)?.saturating_add(field(length)?))
        });
        if table.saturating_add(count * entry_size) > size || ends.any(|end| end > size) {
            return None;
        }
        Some(Self::LinuxProgram(match number(18, 2)? {
            3 => "386",
            21 => "ppc64le",
            22 => "s390x",
            40 => "arm",
            62 => "amd64",
            183 => "arm64",
            243 => "riscv64",
            _ => "an unknown processor",
        }))
    }
}

/// The name that [`FileKind::LinuxProgram`] has for the processor with this output of `uname -m`.
pub(super) fn processor_of_uname(machine: &str) -> Option<&'static str> {
    match machine {
        "x86_64" | "amd64" => Some("amd64"),
        "aarch64" | "arm64" => Some("arm64"),
        _ if machine.starts_with("arm") => Some("arm"),
        _ => ["ppc64le", "s390x", "riscv64"].into_iter().find(|name| *name == machine),
    }
}

impl fmt::Display for FileKind {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Empty => formatter.write_str("an empty file"),
            Self::Archive(format) => write!(formatter, "an archive ({})", format.name),
            Self::WebPage => formatter.write_str("a web page (HTML or XML)"),
            Self::Script => formatter.write_str("a script"),
            Self::LinuxProgram(processor) => write!(formatter, "a program for {processor}"),
            Self::TruncatedProgram => formatter.write_str("a truncated program"),
            Self::OtherSystemsProgram(system) => write!(formatter, "a program for {system}"),
            Self::Unknown => formatter.write_str("a file of an unknown format"),
        }
    }
}
