import java.util.Arrays;
import java.util.List;
import java.util.concurrent.TimeUnit;
import java.util.concurrent.atomic.AtomicInteger;
import org.redisson.Redisson;
import org.redisson.api.RedissonClient;
import org.redisson.config.Config;

/** Lets the pods take turns with Redisson's lock, whose waiters are woken by a message. Each argument is a pod's port. */
public class RedissonLock {
    public static void main(String[] ports) throws InterruptedException {
        List<RedissonClient> pods = Arrays.stream(ports).map(RedissonLock::connect).toList();
        var count = new AtomicInteger();
        List<Thread> threads = pods.stream().map(pod -> new Thread(() -> {
            for (int turn = 0; turn < 30; turn++) {
                var lock = pod.getLock("report");
                lock.lock();
                int seen = count.get();
                pod.getBucket("seen").set(seen);
                count.set(seen + 1);
                lock.unlock();
            }
        })).toList();
        long start = System.nanoTime();
        threads.forEach(Thread::start);
        for (var thread : threads) {
            thread.join();
        }
        // A waiter that misses its message sleeps for the lock's lease of 30 s.
        System.out.println(count + " " + (TimeUnit.NANOSECONDS.toSeconds(System.nanoTime() - start) < 25));
        System.exit(0);
    }

    static RedissonClient connect(String port) {
        var config = new Config();
        config.useSingleServer().setAddress("redis://127.0.0.1:" + port);
        return Redisson.create(config);
    }
}
