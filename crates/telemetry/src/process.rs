//! Reads this process's resource usage from the kernel. The functions return `None` if `/proc` can't be read.

use super::metrics::float;

/// The resident memory (`VmRSS`) in bytes.
pub(super) fn resident_bytes() -> Option<u64> {
    let status = std::fs::read_to_string("/proc/self/status").ok()?;
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"))?;
    let kibibytes: u64 = line.trim().strip_suffix("kB")?.trim().parse().ok()?;
    kibibytes.checked_mul(1024)
}

/// The user and kernel CPU time of all threads, in seconds.
pub(super) fn cpu_seconds() -> Option<f64> {
    parse_cpu_seconds(&std::fs::read_to_string("/proc/self/stat").ok()?)
}

fn parse_cpu_seconds(stat: &str) -> Option<f64> {
    // The process name is in parentheses, and may itself contain spaces and parentheses.
    let (_, fields) = stat.rsplit_once(") ")?;
    let mut times = fields.split(' ').skip(11).take(2).map(str::parse::<u64>);
    let user = times.next()?.ok()?;
    let kernel = times.next()?.ok()?;
    // Linux reports these times in hundredths of a second.
    Some(float(user.saturating_add(kernel)) / 100.0)
}

/// The number of open file descriptors, including sockets.
pub(super) fn open_files() -> Option<u64> {
    let files = std::fs::read_dir("/proc/self/fd").ok()?.count();
    // Don't count the descriptor that was used to list the directory.
    u64::try_from(files).ok()?.checked_sub(1)
}

/// The soft limit on open file descriptors.
pub(super) fn open_files_limit() -> Option<u64> {
    rustix::process::getrlimit(rustix::process::Resource::Nofile).current
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_memory_open_files_and_their_limit() {
        assert!(resident_bytes().unwrap() > 1 << 20);
        assert!((1..=open_files_limit().unwrap()).contains(&open_files().unwrap()));
        assert!(cpu_seconds().is_some());
    }

    #[test]
    fn cpu_time_is_user_plus_kernel_time() {
        let stat = "7 (a (b) c) S 1 7 7 0 -1 4194560 1 0 0 0 250 50 9 9 20 0 1 0 1 1 1 18446744073709551615";
        assert_eq!(parse_cpu_seconds(stat), Some(3.0));
        assert_eq!(parse_cpu_seconds("nonsense"), None);
    }
}
