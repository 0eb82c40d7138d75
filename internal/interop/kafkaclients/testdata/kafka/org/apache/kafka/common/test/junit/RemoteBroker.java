package org.apache.kafka.common.test.junit;

import static org.mockito.Mockito.mock;

import java.util.List;
import java.util.function.Function;
import kafka.cluster.Partition;
import kafka.log.LogManager;
import kafka.server.KafkaBroker;
import kafka.server.KafkaConfig;
import kafka.server.ReplicaManager;
import org.apache.kafka.metadata.BrokerState;
import org.apache.kafka.storage.internals.log.UnifiedLog;
import org.mockito.stubbing.Answer;
import scala.Option;

/** What tests see when they look inside a broker that runs elsewhere: whether it runs, and what it holds and leads. All else is null. */
final class RemoteBroker {
    private RemoteBroker() {}

    /** The broker with the id. It asks the cluster by lines such as "holds 0 topic-1", which "true" or "false" answers. */
    static KafkaBroker of(int id, Function<String, String> cluster) {
        Function<String, Boolean> is = question -> cluster.apply(question).equals("true");
        KafkaConfig config = mock(KafkaConfig.class, methods("brokerId", id, "logDirs", List.of()));
        LogManager logs = mock(LogManager.class, call -> switch (call.getMethod().getName()) {
            case "getLog" -> is.apply("holds " + id + " " + call.getArgument(0)) ? Option.apply(mock(UnifiedLog.class)) : Option.empty();
            case "liveLogDirs" -> scala.collection.immutable.Nil$.MODULE$;
            default -> null;
        });
        ReplicaManager replicas = mock(ReplicaManager.class, call -> {
            if (call.getMethod().getName().equals("localLog")) {
                long watermark = Long.parseLong(cluster.apply("watermark " + id + " " + call.getArgument(0)));
                return Option.apply(mock(UnifiedLog.class, methods("highWatermark", watermark)));
            }
            if (!call.getMethod().getName().equals("onlinePartition") || !is.apply("holds " + id + " " + call.getArgument(0))) {
                return call.getMethod().getReturnType() == Option.class ? Option.empty() : null;
            }
            return Option.apply(mock(Partition.class, methods(
                    "leaderIdIfLocal", is.apply("leads " + id + " " + call.getArgument(0)) ? Option.apply(id) : Option.empty())));
        });
        return mock(KafkaBroker.class, call -> {
            switch (call.getMethod().getName()) {
                case "config":
                    return config;
                case "metadataCache": // asked only whether any broker is alive
                    return mock(call.getMethod().getReturnType(), methods(
                            "getAliveBrokerNodes", is.apply("runs " + id) ? List.of(id) : List.of()));
                case "logManager":
                    return logs;
                case "replicaManager":
                    return replicas;
                case "boundPort":
                    return Integer.valueOf(cluster.apply("port " + id));
                case "brokerState":
                    return is.apply("runs " + id) ? BrokerState.RUNNING : BrokerState.SHUTTING_DOWN;
                case "isShutdown":
                    return !is.apply("runs " + id);
                case "shutdown":
                    cluster.apply("stop " + id);
                    return null;
                case "startup":
                    cluster.apply("restart " + id);
                    return null;
                default:
                    return null;
            }
        });
    }

    /** Answers methods by name. */
    private static Answer<Object> methods(Object... answers) {
        return call -> {
            for (int i = 0; i < answers.length; i += 2) {
                if (answers[i].equals(call.getMethod().getName())) {
                    return answers[i + 1];
                }
            }
            return null;
        };
    }
}
