//! A minimal reader of etcd's database file (bbolt), enough to get a snapshot's metadata: the two meta pages, and a
//! walk down a tree of pages. Nothing in the file is trusted: every length is checked, and no walk can loop.

use std::fs::File;
use std::hash::Hasher as _;
use std::io::{self, ErrorKind, Read as _, Seek as _, SeekFrom};

use super::DatabaseMetadata;

/// The `magic` number in bbolt's meta pages.
const BBOLT_MAGIC: u32 = 0xED0C_DAED;
const BBOLT_FORMAT_VERSION: u32 = 2;
/// The length of a page's header: its number, flags, count of elements, and count of overflow pages.
const PAGE_HEADER_LEN: usize = 16;
/// The length of an element in a page, and of a bucket's header.
const ELEMENT_LEN: usize = 16;
const BRANCH_PAGE_FLAG: u16 = 0x01;
const LEAF_PAGE_FLAG: u16 = 0x02;
/// The flag of a leaf element that is a bucket.
const BUCKET_ELEMENT_FLAG: u32 = 0x01;
const VALID_PAGE_SIZES: std::ops::RangeInclusive<u64> = 512..=65536;
/// The limit of a walk down a tree. No tree in a database of 8 GiB is that deep.
const MAX_TREE_DEPTH: usize = 32;
/// The size limit of a page with its overflow pages. A value in etcd may have a few MiB, and no page is larger than
/// this.
const MAX_PAGE_BYTES: u64 = 16 * 1024 * 1024;

/// The length of a meta page up to the end of its checksum.
const META_PAGE_LEN: usize = 80;

/// The offsets of fields within a page's header, a branch element, a leaf element, and the body of a meta page.
mod offset {
    pub(super) const PAGE_FLAGS: usize = 8;
    pub(super) const PAGE_ELEMENT_COUNT: usize = 10;
    pub(super) const PAGE_OVERFLOW_COUNT: usize = 12;
    pub(super) const BRANCH_KEY_LEN: usize = 4;
    pub(super) const BRANCH_CHILD_PAGE: usize = 8;
    pub(super) const LEAF_POSITION: usize = 4;
    pub(super) const LEAF_KEY_LEN: usize = 8;
    pub(super) const LEAF_VALUE_LEN: usize = 12;
    pub(super) const META_VERSION: usize = 4;
    pub(super) const META_PAGE_SIZE: usize = 8;
    pub(super) const META_ROOT_PAGE: usize = 16;
    pub(super) const META_TRANSACTION_ID: usize = 48;
    pub(super) const META_CHECKSUM: usize = 56;
}

#[derive(Debug)]
pub(super) enum DatabaseError {
    Io(io::Error),
    InvalidFormat(&'static str),
}

impl From<io::Error> for DatabaseError {
    fn from(error: io::Error) -> Self {
        match error.kind() {
            ErrorKind::UnexpectedEof => Self::InvalidFormat("its database is truncated"),
            _ => Self::Io(error),
        }
    }
}

/// An opened bbolt database: its page size and root page, from the newer of its two meta pages.
pub(super) struct Database {
    page_size: u64,
    root_page: u64,
}

/// A bbolt bucket: the number of its root page or, for a small inline bucket, that page itself.
enum BboltBucket {
    RootPage(u64),
    Inline(Page),
}

/// The bytes of a bbolt page, including its overflow pages.
struct Page(Vec<u8>);

struct LeafElement<'a> {
    flags: u32,
    key: &'a [u8],
    value: &'a [u8],
}

const INVALID_PAGE_ERROR: DatabaseError = DatabaseError::InvalidFormat("a page of its database is invalid");

impl Database {
    pub(super) fn open(file: &mut File) -> Result<Self, DatabaseError> {
        let mut first_page = [0; META_PAGE_LEN];
        file.seek(SeekFrom::Start(0))?;
        file.read_exact(&mut first_page).map_err(|error| match DatabaseError::from(error) {
            DatabaseError::InvalidFormat(_) => DatabaseError::InvalidFormat("it is too short"),
            other => other,
        })?;
        let meta = parse_meta_page(&first_page)
            .ok_or(DatabaseError::InvalidFormat("it does not begin with the header of an etcd database"))?;
        let page_size = meta.page_size;
        let mut second_page = [0; META_PAGE_LEN];
        file.seek(SeekFrom::Start(page_size))?;
        file.read_exact(&mut second_page)?;
        let newest = [Some(meta), parse_meta_page(&second_page)]
            .into_iter()
            .flatten()
            .filter(|meta| meta.page_size == page_size)
            .max_by_key(|meta| meta.transaction_id);
        let root_page = newest.map_or(0, |meta| meta.root_page);
        Ok(Self { page_size, root_page })
    }

    pub(super) fn read_metadata(&self, file: &mut File) -> Result<DatabaseMetadata, DatabaseError> {
        let no_keys = DatabaseError::InvalidFormat("its database has no bucket with keys");
        let keys = self.find_bucket(file, b"key")?.ok_or(no_keys)?;
        let last_key = self.last_key(file, keys)?;
        let mut revision = last_key.as_deref().map_or(Some(1), parse_main_revision_of_key).ok_or(INVALID_PAGE_ERROR)?;
        // If everything was compacted away, no key has the latest revision (etcd's `restore` of its key-value store).
        for name in [&b"finishedCompactRev"[..], b"scheduledCompactRev"] {
            let value = self.get_value(file, b"meta", name)?;
            revision = revision.max(value.as_deref().and_then(parse_main_revision_of_key).unwrap_or(0));
        }
        let mut read_text = |bucket: &[u8], key: &[u8]| {
            let value = self.get_value(file, bucket, key)?;
            Ok::<_, DatabaseError>(value.and_then(|value| String::from_utf8(value).ok()))
        };
        Ok(DatabaseMetadata {
            revision,
            storage_version: read_text(b"meta", b"storageVersion")?,
            cluster_version: read_text(b"cluster", b"clusterVersion")?,
            has_corrupt_alarm: self.has_corrupt_alarm(file)?,
            is_auth_enabled: self.get_value(file, b"auth", b"authEnabled")?.is_some_and(|value| value == [1]),
        })
    }

    /// Each alarm is a key: an encoded `AlarmMember`, whose last field is its type. They all fit into one page.
    fn has_corrupt_alarm(&self, file: &mut File) -> Result<bool, DatabaseError> {
        const TYPE_IS_CORRUPT: [u8; 2] = [0x10, 2];
        let Some(alarms) = self.find_bucket(file, b"alarm")? else {
            return Ok(false);
        };
        let page = self.descend_to_leaf(file, alarms, |_| Some(0))?;
        Ok(page.leaf_elements()?.iter().any(|alarm| alarm.key.ends_with(&TYPE_IS_CORRUPT)))
    }

    /// Visits the values of a whole bucket, in no order.
    pub(super) fn visit_values(
        &self,
        file: &mut File,
        bucket: &[u8],
        mut visit: impl FnMut(&[u8]) -> Result<(), DatabaseError>,
    ) -> Result<(), DatabaseError> {
        let mut pending = Vec::from_iter(self.find_bucket(file, bucket)?);
        // A tree has no page twice, so it is no larger than its file.
        let mut bytes_left = file.metadata()?.len();
        let mut spend = |bytes: usize| {
            bytes_left = bytes_left.checked_sub(bytes as u64).ok_or(INVALID_PAGE_ERROR)?;
            Ok::<_, DatabaseError>(())
        };
        while let Some(next) = pending.pop() {
            let page = match next {
                BboltBucket::RootPage(number) => self.read_page(file, number)?,
                BboltBucket::Inline(page) => page,
            };
            if page.has_flag(LEAF_PAGE_FLAG) {
                let elements = page.leaf_elements()?;
                spend(page.0.len().max(elements.iter().map(|element| element.value.len()).sum()))?;
                elements.iter().try_for_each(|element| visit(element.value))?;
            } else if page.has_flag(BRANCH_PAGE_FLAG) {
                spend(page.0.len())?;
                for index in 0..page.element_count() {
                    pending.push(BboltBucket::RootPage(page.child_page(index).ok_or(INVALID_PAGE_ERROR)?));
                }
            } else {
                return Err(INVALID_PAGE_ERROR);
            }
        }
        Ok(())
    }

    fn get_value(&self, file: &mut File, bucket: &[u8], key: &[u8]) -> Result<Option<Vec<u8>>, DatabaseError> {
        let Some(bucket) = self.find_bucket(file, bucket)? else {
            return Ok(None);
        };
        let page = self.descend_to_leaf(file, bucket, |page| page.branch_index_for_key(key))?;
        let element = page.leaf_elements()?.into_iter().find(|leaf| leaf.key == key);
        Ok(element.map(|leaf| leaf.value.to_vec()))
    }

    fn find_bucket(&self, file: &mut File, name: &[u8]) -> Result<Option<BboltBucket>, DatabaseError> {
        let page =
            self.descend_to_leaf(file, BboltBucket::RootPage(self.root_page), |page| page.branch_index_for_key(name))?;
        let leaves = page.leaf_elements()?;
        let Some(leaf) = leaves.iter().find(|leaf| leaf.key == name && leaf.flags & BUCKET_ELEMENT_FLAG != 0) else {
            return Ok(None);
        };
        match read_u64_le(leaf.value, 0).ok_or(INVALID_PAGE_ERROR)? {
            0 => Ok(Some(BboltBucket::Inline(Page(leaf.value.get(ELEMENT_LEN..).ok_or(INVALID_PAGE_ERROR)?.to_vec())))),
            root => Ok(Some(BboltBucket::RootPage(root))),
        }
    }

    fn last_key(&self, file: &mut File, bucket: BboltBucket) -> Result<Option<Vec<u8>>, DatabaseError> {
        let page = self.descend_to_leaf(file, bucket, |page| page.element_count().checked_sub(1))?;
        Ok(page.leaf_elements()?.last().map(|leaf| leaf.key.to_vec()))
    }

    /// Walks from a bucket's root to a leaf page. At each branch page, `choose` returns the index of the element to
    /// follow.
    fn descend_to_leaf(
        &self,
        file: &mut File,
        bucket: BboltBucket,
        choose: impl Fn(&Page) -> Option<usize>,
    ) -> Result<Page, DatabaseError> {
        let mut page = match bucket {
            BboltBucket::RootPage(number) => self.read_page(file, number)?,
            BboltBucket::Inline(page) => page,
        };
        for _ in 0..MAX_TREE_DEPTH {
            if page.has_flag(LEAF_PAGE_FLAG) {
                return Ok(page);
            }
            if !page.has_flag(BRANCH_PAGE_FLAG) {
                return Err(INVALID_PAGE_ERROR);
            }
            let index = choose(&page).ok_or(INVALID_PAGE_ERROR)?;
            page = self.read_page(file, page.child_page(index).ok_or(INVALID_PAGE_ERROR)?)?;
        }
        Err(INVALID_PAGE_ERROR)
    }

    fn read_page(&self, file: &mut File, number: u64) -> Result<Page, DatabaseError> {
        let start = number.checked_mul(self.page_size).ok_or(INVALID_PAGE_ERROR)?;
        let mut header = [0; PAGE_HEADER_LEN];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut header)?;
        let overflow_pages = read_u32_le(&header, offset::PAGE_OVERFLOW_COUNT).ok_or(INVALID_PAGE_ERROR)?;
        let length = (u64::from(overflow_pages) + 1) * self.page_size;
        if length > MAX_PAGE_BYTES || read_u64_le(&header, 0) != Some(number) {
            return Err(INVALID_PAGE_ERROR);
        }
        let mut bytes = vec![0; usize::try_from(length).map_err(|_| INVALID_PAGE_ERROR)?];
        file.seek(SeekFrom::Start(start))?;
        file.read_exact(&mut bytes)?;
        Ok(Page(bytes))
    }
}

impl Page {
    fn has_flag(&self, flag: u16) -> bool {
        read_u16_le(&self.0, offset::PAGE_FLAGS).is_some_and(|flags| flags & flag != 0)
    }

    fn element_count(&self) -> usize {
        read_u16_le(&self.0, offset::PAGE_ELEMENT_COUNT).map_or(0, usize::from)
    }

    /// The index of the element of this branch page whose subtree would contain `key`.
    fn branch_index_for_key(&self, key: &[u8]) -> Option<usize> {
        let first_greater =
            (0..self.element_count()).find(|index| self.branch_key(*index).is_none_or(|first| first > key));
        Some(first_greater.unwrap_or(self.element_count()).saturating_sub(1))
    }

    fn child_page(&self, index: usize) -> Option<u64> {
        read_u64_le(&self.0, PAGE_HEADER_LEN + index * ELEMENT_LEN + offset::BRANCH_CHILD_PAGE)
    }

    fn branch_key(&self, index: usize) -> Option<&[u8]> {
        let element = PAGE_HEADER_LEN + index * ELEMENT_LEN;
        let position = usize::try_from(read_u32_le(&self.0, element)?).ok()?;
        let length = usize::try_from(read_u32_le(&self.0, element + offset::BRANCH_KEY_LEN)?).ok()?;
        self.bytes_relative_to_element(element, position, length)
    }

    fn leaf_elements(&self) -> Result<Vec<LeafElement<'_>>, DatabaseError> {
        (0..self.element_count()).map(|index| self.leaf_element(index).ok_or(INVALID_PAGE_ERROR)).collect()
    }

    fn leaf_element(&self, index: usize) -> Option<LeafElement<'_>> {
        let element = PAGE_HEADER_LEN + index * ELEMENT_LEN;
        let read_field = |offset| usize::try_from(read_u32_le(&self.0, element + offset)?).ok();
        let position = read_field(offset::LEAF_POSITION)?;
        let key_len = read_field(offset::LEAF_KEY_LEN)?;
        let value_len = read_field(offset::LEAF_VALUE_LEN)?;
        Some(LeafElement {
            flags: read_u32_le(&self.0, element)?,
            key: self.bytes_relative_to_element(element, position, key_len)?,
            value: self.bytes_relative_to_element(element, position.checked_add(key_len)?, value_len)?,
        })
    }

    fn bytes_relative_to_element(&self, element: usize, position: usize, length: usize) -> Option<&[u8]> {
        let start = element.checked_add(position)?;
        self.0.get(start..start.checked_add(length)?)
    }
}

struct MetaPage {
    page_size: u64,
    root_page: u64,
    transaction_id: u64,
}

/// Parses a bbolt meta page. `None` if its magic number, format, page size or checksum (FNV-1a) is invalid.
fn parse_meta_page(page: &[u8]) -> Option<MetaPage> {
    let body = page.get(PAGE_HEADER_LEN..)?;
    let checksum = fnv1a(body.get(..offset::META_CHECKSUM)?);
    let page_size = u64::from(read_u32_le(body, offset::META_PAGE_SIZE)?);
    let is_valid = read_u32_le(body, 0)? == BBOLT_MAGIC
        && read_u32_le(body, offset::META_VERSION)? == BBOLT_FORMAT_VERSION
        && VALID_PAGE_SIZES.contains(&page_size)
        && page_size.is_power_of_two()
        && read_u64_le(body, offset::META_CHECKSUM)? == checksum;
    is_valid.then_some(MetaPage {
        page_size,
        root_page: read_u64_le(body, offset::META_ROOT_PAGE)?,
        transaction_id: read_u64_le(body, offset::META_TRANSACTION_ID)?,
    })
}

fn fnv1a(bytes: &[u8]) -> u64 {
    let mut hasher = fnv::FnvHasher::default();
    hasher.write(bytes);
    hasher.finish()
}

/// The main part of a revision as etcd writes it: eight bytes, an underscore, and what follows.
fn parse_main_revision_of_key(key: &[u8]) -> Option<i64> {
    let main = key.first_chunk::<8>()?;
    (key.get(8) == Some(&b'_')).then(|| i64::from_be_bytes(*main))
}

fn read_u16_le(bytes: &[u8], offset: usize) -> Option<u16> {
    Some(u16::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn read_u32_le(bytes: &[u8], offset: usize) -> Option<u32> {
    Some(u32::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}

fn read_u64_le(bytes: &[u8], offset: usize) -> Option<u64> {
    Some(u64::from_le_bytes(*bytes.get(offset..)?.first_chunk()?))
}
