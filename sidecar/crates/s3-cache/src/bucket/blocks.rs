//! A pool of buffers for response bodies that are being uploaded to the store or shared with concurrent
//! clients. Buffers are reused because page faults on fresh memory cost more than processing the data.

use std::{mem, sync::Arc, time::Duration};

use parking_lot::Mutex;
use tokio::{
    sync::{Notify, OwnedSemaphorePermit, Semaphore},
    time::sleep,
};

use super::format::{BLOCK_SIZE, TAG_LEN};

/// Blocks that stay unused for this long are freed.
const BLOCK_IDLE_TIMEOUT: Duration = Duration::from_secs(1);

/// A bounded pool of blocks, one per cache.
#[derive(Debug)]
pub(super) struct BlockPool {
    pub(super) max_blocks: usize,
    permits: Arc<Semaphore>,
    free_list: Mutex<FreeList>,
    /// Notified when a block is returned to the pool.
    block_returned: Notify,
}

#[derive(Debug, Default)]
struct FreeList {
    blocks: Vec<Vec<u8>>,
    /// Number of blocks that have not been used since the last sweep.
    unused_since_last_sweep: usize,
}

/// A pooled buffer large enough for one encrypted block.
#[derive(Debug)]
pub(super) struct PooledBlock {
    pub(super) bytes: Vec<u8>,
    pool: Arc<BlockPool>,
    _permit: OwnedSemaphorePermit,
}

impl BlockPool {
    pub(super) fn new(max_blocks: usize) -> Self {
        let max_blocks = max_blocks.clamp(1, Semaphore::MAX_PERMITS);
        Self {
            max_blocks,
            permits: Arc::new(Semaphore::new(max_blocks)),
            free_list: Mutex::default(),
            block_returned: Notify::new(),
        }
    }

    /// Returns `true` if `count` more blocks can be acquired.
    pub(super) fn has_capacity(&self, count: usize) -> bool {
        self.permits.available_permits() >= count
    }

    /// Returns an empty block, or `None` if the pool is exhausted.
    pub(super) fn try_acquire(self: &Arc<Self>) -> Option<PooledBlock> {
        let permit = Arc::clone(&self.permits).try_acquire_owned().ok()?;
        let bytes = self.free_list.lock().pop().unwrap_or_else(|| Vec::with_capacity(BLOCK_SIZE + TAG_LEN));
        Some(PooledBlock { bytes, pool: Arc::clone(self), _permit: permit })
    }

    /// Periodically frees unused blocks. Runs until canceled.
    pub(super) async fn run_shrinker(self: Arc<Self>) {
        loop {
            self.block_returned.notified().await;
            while self.free_unused_blocks() {
                sleep(BLOCK_IDLE_TIMEOUT).await;
            }
        }
    }

    /// Frees the blocks that were not used since the last call. Returns `true` if idle blocks remain.
    fn free_unused_blocks(&self) -> bool {
        let unused = self.free_list.lock().take_unused();
        // Deallocate outside the lock.
        drop(unused);
        !self.free_list.lock().blocks.is_empty()
    }
}

impl FreeList {
    /// Returns the most recently used block, which may still be in the CPU cache.
    fn pop(&mut self) -> Option<Vec<u8>> {
        let block = self.blocks.pop();
        self.unused_since_last_sweep = self.unused_since_last_sweep.min(self.blocks.len());
        block
    }

    fn take_unused(&mut self) -> Vec<Vec<u8>> {
        let unused = self.blocks.drain(..self.unused_since_last_sweep).collect();
        self.unused_since_last_sweep = self.blocks.len();
        unused
    }
}

impl AsRef<[u8]> for PooledBlock {
    fn as_ref(&self) -> &[u8] {
        &self.bytes
    }
}

impl Drop for PooledBlock {
    fn drop(&mut self) {
        let mut bytes = mem::take(&mut self.bytes);
        // The buffer is empty if a reader kept its memory. Only return full-size buffers to the pool.
        if bytes.capacity() >= BLOCK_SIZE + TAG_LEN {
            bytes.clear();
            self.pool.free_list.lock().blocks.push(bytes);
            self.pool.block_returned.notify_one();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn blocks_are_reused_then_freed_when_idle() {
        let pool = Arc::new(BlockPool::new(2));
        let idle = || pool.free_list.lock().blocks.len();
        let shrinker = tokio::spawn(Arc::clone(&pool).run_shrinker());
        let mut first = pool.try_acquire().unwrap();
        let second = pool.try_acquire().unwrap();
        assert!(pool.try_acquire().is_none() && !pool.has_capacity(1), "the pool holds only two blocks");
        first.bytes.push(1);
        let address = first.bytes.as_ptr();
        drop((second, first));
        for _ in 0..5 {
            let reused = pool.try_acquire().unwrap();
            assert!(reused.bytes.is_empty() && reused.bytes.as_ptr() == address);
            drop(reused);
            sleep(BLOCK_IDLE_TIMEOUT * 3 / 4).await;
        }
        assert_eq!(idle(), 1, "the unused block should be freed");
        sleep(BLOCK_IDLE_TIMEOUT * 3).await;
        assert_eq!(idle(), 0);
        assert!(pool.has_capacity(2));
        shrinker.abort();
    }
}
