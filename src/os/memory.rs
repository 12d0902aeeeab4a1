//! How much memory this process may use: what the machine has, or less if a container, a service manager or `ulimit`
//! sets a limit.

use std::path::{Path, PathBuf};

use nix::sys::resource::{RLIM_INFINITY, Resource, getrlimit};
use nix::unistd::{SysconfVar, sysconf};

/// Returns the smallest limit in bytes.
pub(crate) fn limit() -> u64 {
    let soft = |resource| getrlimit(resource).map_or(u64::MAX, |(soft, _)| soft);
    let groups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let of_groups =
        files(&groups).into_iter().filter_map(|file| std::fs::read_to_string(file).ok()?.trim().parse().ok());
    of_groups.chain([physical(), soft(Resource::RLIMIT_DATA), soft(Resource::RLIMIT_AS)]).min().unwrap_or(u64::MAX)
}

/// Returns how many more bytes the process may reserve. Memory that the allocator has reserved but doesn't use counts
/// as taken.
pub(crate) fn left() -> u64 {
    let limits = [Resource::RLIMIT_AS, Resource::RLIMIT_DATA]
        .map(|limit| getrlimit(limit).map_or(RLIM_INFINITY, |(soft, _)| soft));
    if limits == [RLIM_INFINITY; 2] {
        return u64::MAX;
    }
    let size = sysconf(SysconfVar::PAGE_SIZE).ok().flatten().unwrap_or(4096) as u64;
    let pages = std::fs::read_to_string("/proc/self/statm").unwrap_or_default();
    let reserved: Vec<u64> =
        pages.split_whitespace().filter_map(|pages| Some(pages.parse::<u64>().ok()? * size)).collect();
    // The first number is the whole address space, the sixth one the data with the stack: see proc(5).
    let [all, data] = [0, 5].map(|n| reserved.get(n).copied().unwrap_or(0));
    limits[0].saturating_sub(all).min(limits[1].saturating_sub(data))
}

fn physical() -> u64 {
    let value = |name| sysconf(name).ok().flatten().and_then(|value| u64::try_from(value).ok());
    let pages = value(SysconfVar::_PHYS_PAGES).zip(value(SysconfVar::PAGE_SIZE));
    pages.map_or(u64::MAX, |(pages, size)| pages.saturating_mul(size))
}

/// Returns the files that hold the memory limits of the process's cgroups. `groups` is the content of
/// `/proc/self/cgroup`. The limits of a group's ancestors apply too, so their files are included. A file that is
/// missing or contains no number sets no limit.
///
/// Source: cgroups(7).
fn files(groups: &str) -> Vec<PathBuf> {
    let mut files = Vec::new();
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':').skip(1);
        let (Some(controllers), Some(path)) = (parts.next(), parts.next()) else { continue };
        let (root, name) = match controllers {
            "" => ("/sys/fs/cgroup", "memory.max"),
            _ if controllers.split(',').any(|controller| controller == "memory") => {
                ("/sys/fs/cgroup/memory", "memory.limit_in_bytes")
            }
            _ => continue,
        };
        let path = Path::new(path.trim_start_matches('/'));
        files.extend(path.ancestors().map(|group| Path::new(root).join(group).join(name)));
    }
    files
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_group_has_the_limits_of_those_above_it() {
        check("0::/\n", &["/sys/fs/cgroup/memory.max"]);
        let service =
            ["/sys/fs/cgroup/a/b.service/memory.max", "/sys/fs/cgroup/a/memory.max", "/sys/fs/cgroup/memory.max"];
        check("0::/a/b.service\n", &service);
        check("4:cpu,cpuacct:/x\n3:memory:/\n", &["/sys/fs/cgroup/memory/memory.limit_in_bytes"]);
        check("", &[]);

        #[track_caller]
        fn check(groups: &str, want: &[&str]) {
            assert_eq!(files(groups), want.iter().map(PathBuf::from).collect::<Vec<_>>());
        }
    }

    #[test]
    fn every_machine_has_a_limit() {
        assert!((64 << 20..u64::MAX).contains(&limit()));
        assert!(left() > 64 << 20);
    }
}
