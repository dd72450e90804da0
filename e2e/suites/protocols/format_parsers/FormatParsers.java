import static java.nio.charset.StandardCharsets.UTF_8;
import static java.util.stream.Collectors.joining;

import java.net.URI;
import java.net.URLDecoder;
import java.nio.file.Files;
import java.nio.file.Path;
import java.util.ArrayList;
import java.util.Base64;
import java.util.List;
import java.util.Map;
import javax.xml.parsers.DocumentBuilderFactory;
import org.w3c.dom.Element;
import org.yaml.snakeyaml.Yaml;

/** Reads the rendered files in a directory, and prints the results as JSON. */
public class FormatParsers {
    public static void main(String[] arguments) throws Exception {
        var directory = Path.of(arguments[0]);
        var parser = DocumentBuilderFactory.newInstance().newDocumentBuilder();
        var items = parser.parse(directory.resolve("strings.xml").toFile()).getElementsByTagName("item");
        var strings = new ArrayList<Object>();
        for (int index = 0; index < items.getLength(); index++) {
            var item = (Element) items.item(index);
            strings.add(List.of(
                    item.getTextContent(),
                    item.getAttribute("value"),
                    URLDecoder.decode(item.getAttribute("url"), UTF_8),
                    new URI("http://localhost/" + item.getAttribute("path")).getPath().substring(1),
                    new String(Base64.getDecoder().decode(item.getAttribute("base64")), UTF_8)));
        }
        var documents = new ArrayList<Object>();
        for (var name : List.of(arguments).subList(1, arguments.length)) {
            documents.add(new Yaml().load(Files.readString(directory.resolve(name))));
        }
        System.out.println(toJson(Map.of("strings", strings, "documents", documents)));
    }

    private static String toJson(Object value) {
        if (value instanceof String text) {
            return text.chars().mapToObj("\\u%04x"::formatted).collect(joining("", "\"", "\""));
        }
        if (value instanceof List<?> list) {
            return list.stream().map(FormatParsers::toJson).collect(joining(",", "[", "]"));
        }
        if (value instanceof Map<?, ?> map) {
            var entries = map.keySet().stream().map(key -> toJson(key) + ":" + toJson(map.get(key)));
            return entries.collect(joining(",", "{", "}"));
        }
        return String.valueOf(value);
    }
}
