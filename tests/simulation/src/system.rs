//! Replaces the system's random source and its calendar, on the simulation's thread.
//!
//! Keys, connection IDs, hash tables and election timeouts all begin with `getrandom(2)`, in libraries that accept no
//! other source. The date enters certificates, and so changes the lengths of their signatures. The program defines the
//! functions of the C library through which both are read.
#![expect(unsafe_code, reason = "the functions replace system calls")]

use std::cell::{Cell, RefCell};
use std::ffi::{c_int, c_long, c_uint, c_void};
use std::sync::atomic::{AtomicPtr, Ordering};
use std::time::Duration;

use fastrand::Rng;
use tokio::time::Instant;

/// The Unix time at which each run begins, in January 2027.
const FIRST_DATE: Duration = Duration::from_secs(1_800_000_000);

type Syscall = unsafe extern "C" fn(c_long, ...) -> c_long;

thread_local! {
    static SOURCE: RefCell<Option<Rng>> = const { RefCell::new(None) };
    static STARTED: Cell<Option<Instant>> = const { Cell::new(None) };
}

/// The C library's `syscall`. A lock cannot guard it, because locks call that function.
static REAL_SYSCALL: AtomicPtr<c_void> = AtomicPtr::new(std::ptr::null_mut());

/// Makes all further random bytes of this thread follow from a seed.
pub(crate) fn seed(seed: u64) {
    SOURCE.set(Some(Rng::with_seed(!seed)));
}

/// Makes this thread's date follow the paused clock.
pub(crate) fn start_calendar() {
    STARTED.set(Some(Instant::now()));
}

fn real_syscall() -> Syscall {
    let mut address = REAL_SYSCALL.load(Ordering::Relaxed);
    if address.is_null() {
        // SAFETY: the name ends with a zero byte.
        address = unsafe { libc::dlsym(libc::RTLD_NEXT, c"syscall".as_ptr()) };
        REAL_SYSCALL.store(address, Ordering::Relaxed);
    }
    // SAFETY: the C library defines `syscall` with this signature.
    unsafe { std::mem::transmute::<*mut c_void, Syscall>(address) }
}

/// # Safety
/// As `getrandom(2)`: the buffer must have `length` writable bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    SOURCE.with_borrow_mut(|source| match source {
        Some(source) => {
            for offset in 0..length {
                // SAFETY: the offset is within the caller's buffer.
                unsafe { buffer.add(offset).write(source.u8(..)) };
            }
            length as isize
        }
        // SAFETY: the arguments are those of the caller.
        None => unsafe { real_syscall()(libc::SYS_getrandom, buffer, length, flags) as isize },
    })
}

/// # Safety
/// As `clock_gettime(2)`: `time` must be writable.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    let (libc::CLOCK_REALTIME, Some(started)) = (clock, STARTED.get()) else {
        // SAFETY: the arguments are those of the caller.
        return unsafe { real_syscall()(libc::SYS_clock_gettime, clock, time) as c_int };
    };
    let date = FIRST_DATE + started.elapsed();
    // SAFETY: the caller's structure is writable.
    unsafe {
        (*time).tv_sec = date.as_secs() as libc::time_t;
        (*time).tv_nsec = date.subsec_nanos().into();
    }
    0
}

/// A system call has at most six arguments, which Linux's calling conventions pass like those of a variadic function.
///
/// # Safety
/// As `syscall(2)`.
#[unsafe(no_mangle)]
unsafe extern "C" fn syscall(
    number: c_long,
    first: usize,
    second: usize,
    third: usize,
    fourth: usize,
    fifth: usize,
    sixth: usize,
) -> c_long {
    // SAFETY: the arguments are those of the caller.
    unsafe {
        if number == libc::SYS_getrandom {
            return getrandom(first as *mut u8, second, third as c_uint) as c_long;
        }
        real_syscall()(number, first, second, third, fourth, fifth, sixth)
    }
}
