import java.util.Arrays;
import java.util.List;
import org.springframework.cache.Cache;
import org.springframework.data.redis.cache.RedisCacheManager;
import org.springframework.data.redis.connection.lettuce.LettuceConnectionFactory;
import org.springframework.data.redis.core.RedisTemplate;
import org.springframework.data.redis.serializer.RedisSerializer;
import org.springframework.session.FindByIndexNameSessionRepository;
import org.springframework.session.Session;
import org.springframework.session.SessionRepository;
import org.springframework.session.data.redis.RedisIndexedSessionRepository;
import org.springframework.session.data.redis.RedisSessionRepository;

/** Uses Spring Session, Spring Cache and RedisTemplate. Each argument is the port of one pod. */
public class Spring {
    public static void main(String[] ports) {
        List<LettuceConnectionFactory> pods = Arrays.stream(ports).map(Spring::connect).toList();
        logIn(pods.stream().map(Spring::sessions).toList());

        List<RedisIndexedSessionRepository> indexed = pods.stream()
                .map(pod -> new RedisIndexedSessionRepository(template(pod, RedisSerializer.string()))).toList();
        logIn(indexed);
        findByUser(indexed);

        List<Cache> caches = pods.stream().map(pod -> RedisCacheManager.create(pod).getCache("products")).toList();
        caches.get(0).put(1, "book");
        System.out.println(caches.get(1).putIfAbsent(1, "pen").get());
        caches.get(2).clear();
        System.out.println(caches.get(0).get(1));

        template(pods.get(0), null).opsForValue().set("binary", "value");
        System.out.println(template(pods.get(1), null).opsForValue().get("binary"));
        pods.forEach(LettuceConnectionFactory::destroy);
    }

    static <S extends Session> void logIn(List<? extends SessionRepository<S>> pods) {
        S session = pods.get(0).createSession();
        session.setAttribute("cart", "book");
        pods.get(0).save(session);
        String anonymousId = session.getId();

        session = pods.get(1).findById(anonymousId);
        String id = session.changeSessionId();
        session.setAttribute("user", "ann");
        pods.get(1).save(session);

        session = pods.get(2).findById(id);
        System.out.println(session.getAttribute("user") + " " + session.getAttribute("cart"));
        pods.get(2).deleteById(id);
        System.out.println(pods.get(0).findById(anonymousId) + " " + pods.get(0).findById(id));
    }

    static <S extends Session> void findByUser(List<? extends FindByIndexNameSessionRepository<S>> pods) {
        for (var pod : pods) {
            S session = pod.createSession();
            session.setAttribute(FindByIndexNameSessionRepository.PRINCIPAL_NAME_INDEX_NAME, "bob");
            pod.save(session);
        }
        pods.get(1).deleteById(pods.get(0).findByPrincipalName("bob").keySet().iterator().next());
        System.out.println(pods.get(2).findByPrincipalName("bob").size());
    }

    static LettuceConnectionFactory connect(String port) {
        var factory = new LettuceConnectionFactory("127.0.0.1", Integer.parseInt(port));
        factory.afterPropertiesSet();
        return factory;
    }

    static RedisSessionRepository sessions(LettuceConnectionFactory pod) {
        return new RedisSessionRepository(template(pod, RedisSerializer.string()));
    }

    static RedisTemplate<String, Object> template(LettuceConnectionFactory pod, RedisSerializer<String> keys) {
        var template = new RedisTemplate<String, Object>();
        template.setConnectionFactory(pod);
        template.setKeySerializer(keys);
        template.setHashKeySerializer(keys);
        template.afterPropertiesSet();
        return template;
    }
}
