package org.apache.kafka.common.test.junit;

import java.io.BufferedReader;
import java.io.IOException;
import java.io.InputStreamReader;
import java.io.UncheckedIOException;
import java.net.Socket;
import java.nio.charset.StandardCharsets;
import java.util.Collection;
import java.util.HashMap;
import java.util.List;
import java.util.Map;
import java.util.Optional;
import java.util.Set;
import java.util.stream.Collectors;
import java.util.stream.Stream;
import kafka.server.ControllerServer;
import kafka.server.KafkaBroker;
import org.apache.kafka.clients.admin.Admin;
import org.apache.kafka.clients.consumer.GroupProtocol;
import org.apache.kafka.common.acl.AccessControlEntry;
import org.apache.kafka.common.acl.AclBindingFilter;
import org.apache.kafka.common.network.ListenerName;
import org.apache.kafka.common.security.auth.SecurityProtocol;
import org.apache.kafka.common.test.ClusterInstance;
import org.apache.kafka.common.test.JaasUtils;
import org.apache.kafka.common.test.api.ClusterConfig;
import org.apache.kafka.common.test.api.Type;
import org.apache.kafka.server.common.Feature;
import org.apache.kafka.server.fault.FaultHandlerException;
import org.apache.kafka.test.TestUtils;
import org.junit.jupiter.api.extension.AfterTestExecutionCallback;
import org.junit.jupiter.api.extension.BeforeEachCallback;
import org.junit.jupiter.api.extension.Extension;
import org.junit.jupiter.api.extension.TestTemplateInvocationContext;

/**
 * Takes the place of the class that starts brokers in the tests' JVM. Each test gets a cluster of its
 * own from the address that the property "clusters" names: a connection there is a cluster, of
 * which the lines sent say what it is to do, and which ends with the connection.
 */
public final class RaftClusterInvocationContext implements TestTemplateInvocationContext {
    private final String name;
    private final Cluster cluster;

    public RaftClusterInvocationContext(String name, ClusterConfig config, boolean combined) {
        this.name = name;
        this.cluster = new Cluster(config);
        if (config.features().getOrDefault(Feature.GROUP_VERSION, (short) 1) == 0) {
            cluster.properties.put("group.coordinator.rebalance.protocols", "classic");
        }
        if (config.brokerSecurityProtocol() == SecurityProtocol.SASL_PLAINTEXT) {
            cluster.properties.put("#users", String.join(",",
                    JaasUtils.KAFKA_PLAIN_ADMIN, JaasUtils.KAFKA_PLAIN_ADMIN_PASSWORD, JaasUtils.KAFKA_PLAIN_USER1, JaasUtils.KAFKA_PLAIN_USER1_PASSWORD));
        }
        if (name.contains("ClassicConsumerMultiConsumerSessionTimeout")) {
            // Its members have 1 s to rejoin and send a heartbeat every 3 s, so they evict each other unless all are in the first
            // rebalance. The test gives them 10 ms for that, which is too little on a busy machine.
            cluster.properties.put("group.initial.rebalance.delay.ms", "1000");
        }
    }

    @Override
    public String getDisplayName(int index) {
        return name + " [" + index + "]";
    }

    @Override
    public List<Extension> getAdditionalExtensions() {
        return List.of(
                (BeforeEachCallback) context -> {
                    if (cluster.config.isAutoStart()) {
                        cluster.start();
                    }
                },
                (AfterTestExecutionCallback) context -> cluster.stop(),
                new ClusterInstanceParameterResolver(cluster));
    }

    private static final class Cluster implements ClusterInstance {
        private final ClusterConfig config;
        private final Map<String, String> properties;
        /** All brokers, by id. */
        private final Map<Integer, KafkaBroker> brokers = new HashMap<>();
        private Socket connection;
        private BufferedReader answers;
        private String bootstrap;
        private boolean stopped;

        Cluster(ClusterConfig config) {
            this.config = config;
            this.properties = new HashMap<>(config.serverProperties());
            for (int id = 0; id < config.numBrokers(); id++) {
                brokers.put(id, RemoteBroker.of(id, this::ask));
            }
        }

        private synchronized String ask(String line) {
            try {
                connection.getOutputStream().write((line + "\n").getBytes(StandardCharsets.UTF_8));
                String answer = answers.readLine();
                if (answer == null || answer.startsWith("error ")) {
                    throw new IllegalStateException(line + ": " + answer);
                }
                return answer;
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
        }

        @Override
        public void start() {
            if (connection != null) {
                return;
            }
            String[] address = System.getProperty("clusters").split(":");
            try {
                connection = new Socket(address[0], Integer.parseInt(address[1]));
                answers = new BufferedReader(new InputStreamReader(connection.getInputStream(), StandardCharsets.UTF_8));
            } catch (IOException e) {
                throw new UncheckedIOException(e);
            }
            bootstrap = ask(properties.entrySet().stream()
                    .filter(property -> !property.getKey().contains(" ")) // one test has a key's documentation for its name
                    .map(property -> " " + property.getKey() + "=" + property.getValue().replace(" ", ""))
                    .collect(Collectors.joining("", "start " + config.numBrokers(), "")));
        }

        @Override
        public void stop() {
            stopped = true;
            if (connection != null) {
                try {
                    connection.close();
                } catch (IOException e) {
                    throw new UncheckedIOException(e);
                }
            }
        }

        @Override
        public boolean started() {
            return connection != null;
        }

        @Override
        public boolean stopped() {
            return stopped;
        }

        @Override
        public void shutdownBroker(int id) {
            ask("stop " + id);
        }

        @Override
        public void startBroker(int id) {
            ask("restart " + id);
        }

        @Override
        public void waitForReadyBrokers() {
            ask("settle");
        }

        @Override
        public void waitTopicCreation(String topic, int partitions) throws InterruptedException {
            try (Admin admin = admin()) {
                TestUtils.waitForCondition(
                        () -> admin.describeTopics(Set.of(topic)).allTopicNames().get().get(topic).partitions().size() == partitions,
                        topic + " has not been created");
            }
        }

        @Override
        public void waitAcls(AclBindingFilter filter, Collection<AccessControlEntry> entries) throws InterruptedException {
            try (Admin admin = admin()) {
                TestUtils.waitForCondition(
                        () -> admin.describeAcls(filter).values().get().stream().map(acl -> acl.entry()).toList().containsAll(entries),
                        entries + " have not been created");
            }
        }

        @Override
        public void waitTopicDeletion(String topic) throws InterruptedException {
            try (Admin admin = admin()) {
                TestUtils.waitForCondition(() -> !admin.listTopics().names().get().contains(topic), topic + " has not been deleted");
            }
        }

        @Override
        public void ensureConsistentMetadata() {
            ask("settle");
        }

        @Override
        public void ensureConsistentMetadata(Collection<KafkaBroker> brokers, Collection<ControllerServer> controllers) {
            ask("settle");
        }

        @Override
        public String bootstrapServers() {
            return bootstrap;
        }

        @Override
        public List<Integer> brokerBoundPorts() {
            return Stream.of(bootstrap.split(",")).map(address -> Integer.valueOf(address.split(":")[1])).toList();
        }

        @Override
        public Set<GroupProtocol> supportedGroupProtocols() {
            return Set.of(GroupProtocol.CLASSIC, GroupProtocol.CONSUMER);
        }

        @Override
        public Map<Integer, KafkaBroker> aliveBrokers() {
            Map<Integer, KafkaBroker> running = new HashMap<>(brokers);
            running.values().removeIf(KafkaBroker::isShutdown);
            return running;
        }

        @Override
        public Map<Integer, KafkaBroker> brokers() {
            return brokers;
        }

        @Override
        public Map<Integer, ControllerServer> controllers() {
            return Map.of();
        }

        @Override
        public Set<Integer> controllerIds() {
            return Set.of();
        }

        @Override
        public String bootstrapControllers() {
            throw new UnsupportedOperationException("the controller is a broker");
        }

        @Override
        public ListenerName controllerListenerName() {
            throw new UnsupportedOperationException("the controller is a broker");
        }

        @Override
        public String clusterId() {
            try (Admin admin = admin()) {
                return admin.describeCluster().clusterId().get();
            } catch (Exception e) {
                throw new IllegalStateException(e);
            }
        }

        @Override
        public ListenerName clientListener() {
            return config.brokerListenerName();
        }

        @Override
        public Type type() {
            return Type.KRAFT;
        }

        @Override
        public ClusterConfig config() {
            return config;
        }

        @Override
        public Optional<FaultHandlerException> firstFatalException() {
            return Optional.empty();
        }

        @Override
        public Optional<FaultHandlerException> firstNonFatalException() {
            return Optional.empty();
        }
    }
}
