import java.util.TreeSet;
import org.apache.kafka.coordinator.group.GroupConfig;
import org.apache.kafka.storage.internals.log.LogConfig;

/** Prints every topic config and group config that Apache Kafka accepts, also those that DescribeConfigs hides. */
public class ConfigKeys {
    public static void main(String[] args) {
        for (var name : new TreeSet<>(LogConfig.configNames())) {
            System.out.println("topic " + name);
        }
        for (var name : new TreeSet<>(GroupConfig.configNames())) {
            System.out.println("group " + name);
        }
    }
}
