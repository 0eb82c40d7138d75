package org.apache.zookeeper.metrics;

import java.util.HashMap;
import java.util.Map;

/** Takes the place of the class by which tests read the metrics of the server in their own process. */
public final class MetricsUtils {
    private MetricsUtils() {
    }

    public static Map<String, Object> currentServerMetrics() {
        Map<String, Object> metrics = new HashMap<>();
        org.apache.zookeeper.test.Server.metrics().lines().forEach(line -> {
            String[] kv = line.split("\t", 2);
            if (kv.length == 2 && kv[0].startsWith("zk_")) {
                try {
                    metrics.put(kv[0].substring(3), Long.valueOf(kv[1]));
                } catch (NumberFormatException e) {
                    metrics.put(kv[0].substring(3), kv[1]);
                }
            }
        });
        return metrics;
    }
}
