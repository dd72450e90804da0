//! Returns unused heap memory to the kernel.

/// Releases the free pages of mimalloc, the sidecar's allocator. It otherwise does so only during later
/// allocations, so an idle process would keep the memory of its last burst of work.
pub fn release_free_memory() {
    // SAFETY: The function has no preconditions, and any thread may call it.
    unsafe { libmimalloc_sys::mi_collect(true) }
}
