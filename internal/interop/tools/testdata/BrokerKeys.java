import java.util.TreeMap;
import org.apache.kafka.common.config.ConfigDef;

/** Prints the keys of server.properties that a release of Apache Kafka knows: name, type, default and bounds, parted by tabs. */
public class BrokerKeys {
    public static void main(String[] args) throws Exception {
        var field = kafka.server.KafkaConfig$.class.getDeclaredField("configDef");
        field.setAccessible(true);
        var all = (ConfigDef) field.get(kafka.server.KafkaConfig$.MODULE$);
        for (var key : new TreeMap<>(all.configKeys()).values()) {
            String value = key.hasDefault() ? ConfigDef.convertToString(key.defaultValue, key.type) : null;
            String bounds = key.validator instanceof ConfigDef.Range ? key.validator.toString() : "";
            System.out.println(String.join("\t", key.name, key.type.name(), value == null ? "" : value, bounds));
        }
    }
}
