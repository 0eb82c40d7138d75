package org.apache.zookeeper.test;

import java.util.List;
import org.apache.zookeeper.server.quorum.QuorumPeer;
import org.junit.jupiter.api.AfterEach;
import org.junit.jupiter.api.BeforeEach;

/** Takes the place of the class that Apache ZooKeeper's tests of clients of five servers extend. */
public class QuorumBase extends ClientBase {
    protected static final String LOCALADDR = "127.0.0.1";

    QuorumPeer s1, s2, s3, s4, s5;
    protected boolean localSessionsEnabled;
    protected boolean localSessionsUpgradingEnabled;
    private QuorumUtil servers;

    @BeforeEach
    @Override
    public void setUp() throws Exception {
        setupCustomizedEnv();
        setUpAll();
        servers = new QuorumUtil(2);
        servers.enableLocalSession(localSessionsEnabled);
        servers.enableLocalSessionsUpgrading(localSessionsUpgradingEnabled);
        servers.startAll();
        hostPort = servers.getConnString();
        look();
    }

    private List<QuorumPeer> look() {
        s1 = servers.getPeer(1).peer;
        s2 = servers.getPeer(2).peer;
        s3 = servers.getPeer(3).peer;
        s4 = servers.getPeer(4).peer;
        s5 = servers.getPeer(5).peer;
        return List.of(s1, s2, s3, s4, s5);
    }

    @AfterEach
    @Override
    public void tearDown() throws Exception {
        tearDownAll();
        servers.tearDown();
        cleanUpCustomizedEnv();
    }

    public void shutdownServers() {
        servers.shutdownAll();
    }

    public int getLeaderIndex() {
        return servers.getLeaderServer() - 1;
    }

    public int getLeaderClientPort() {
        return getLeaderQuorumPeer().getClientPort();
    }

    public QuorumPeer getLeaderQuorumPeer() {
        return servers.getLeaderQuorumPeer();
    }

    public String getPeersMatching(QuorumPeer.ServerState state) {
        StringBuilder hosts = new StringBuilder();
        for (QuorumPeer p : look()) {
            if (p.getPeerState() == state) {
                hosts.append("127.0.0.1:").append(p.getClientPort()).append(',');
            }
        }
        return hosts.toString();
    }
}
