import java.io.BufferedReader;
import java.io.InputStreamReader;
import java.net.URI;
import java.util.Arrays;
import java.util.List;
import java.util.TreeSet;
import java.util.function.BiConsumer;
import redis.clients.jedis.Jedis;
import redis.clients.jedis.Protocol.Command;
import redis.clients.jedis.params.ScanParams;
import redis.clients.jedis.util.SafeEncoder;

/** Runs the lines of sequences.py with Jedis. The arguments are the port and the protocol version. */
class JedisClient {
    public static void main(String[] args) {
        try (var jedis = new Jedis(URI.create("redis://127.0.0.1:" + args[0] + "?protocol=" + args[1]), 30_000)) {
            new BufferedReader(new InputStreamReader(System.in)).lines()
                    .forEach(line -> System.out.println(SafeEncoder.encodeObject(run(jedis, List.of(line.split("\\|"))))));
        }
    }

    static Object run(Jedis jedis, List<String> fields) {
        if (fields.get(0).equals("scan")) {
            var keys = new TreeSet<String>();
            var cursor = "0";
            do {
                var page = jedis.scan(cursor, new ScanParams().match(fields.get(1)).count(1000));
                keys.addAll(page.getResult());
                cursor = page.getCursor();
            } while (!cursor.equals("0"));
            return keys;
        }
        if (fields.get(0).equals("multi")) {
            var transaction = jedis.multi();
            send(fields, transaction::sendCommand);
            return transaction.exec();
        }
        var pipeline = jedis.pipelined();
        send(fields, pipeline::sendCommand);
        return pipeline.syncAndReturnAll();
    }

    static void send(List<String> fields, BiConsumer<Command, String[]> sender) {
        for (var command : fields.subList(1, fields.size())) {
            var words = command.split(" ", -1);
            sender.accept(Command.valueOf(words[0]), Arrays.copyOfRange(words, 1, words.length));
        }
    }
}
