import org.apache.curator.framework.*;
import org.apache.curator.framework.recipes.atomic.*;
import org.apache.curator.framework.recipes.barriers.*;
import org.apache.curator.framework.recipes.cache.*;
import org.apache.curator.framework.recipes.leader.*;
import org.apache.curator.framework.recipes.locks.*;
import org.apache.curator.framework.recipes.nodes.*;
import org.apache.curator.framework.recipes.queue.*;
import org.apache.curator.framework.recipes.shared.*;
import org.apache.curator.framework.recipes.watch.*;
import org.apache.curator.retry.*;
import org.apache.curator.x.discovery.*;
import org.apache.zookeeper.CreateMode;
import org.apache.zookeeper.KeeperException;
import java.util.*;
import java.util.concurrent.*;
import java.util.concurrent.atomic.*;

/** The recipes of Curator, each by two clients; or a lock that contends with others' on one path, a command a line. */
public class Curator {
  static int failed;
  static String servers;
  interface Body { void run(CuratorFramework a, CuratorFramework b) throws Exception; }
  static CuratorFramework client() throws Exception {
    CuratorFramework c = CuratorFrameworkFactory.builder().connectString(servers).sessionTimeoutMs(10000).connectionTimeoutMs(10000).retryPolicy(new ExponentialBackoffRetry(100, 5)).build();
    c.start(); if (!c.blockUntilConnected(20, TimeUnit.SECONDS)) throw new Exception("not connected"); return c;
  }
  static void test(String name, Body body) {
    try { CuratorFramework a = client(), b = client();
      try { body.run(a, b); } finally { a.close(); b.close(); }
    } catch (Throwable t) { failed++; System.out.println("FAIL " + name + " " + t); t.printStackTrace(System.out); }
  }
  static void check(boolean ok, String what) { if (!ok) throw new RuntimeException(what); }
  static void await(Callable<Boolean> c, String what) throws Exception {
    for (long end = System.nanoTime() + 20_000_000_000L; System.nanoTime() < end; Thread.sleep(20)) if (c.call()) return;
    throw new RuntimeException(what);
  }
  static void lock(String path) throws Exception {
    CuratorFramework c = client();
    InterProcessMutex m = new InterProcessMutex(c, path);
    Scanner in = new Scanner(System.in);
    while (in.hasNextLine()) {
      switch (in.nextLine()) {
        case "acquire" -> { m.acquire(); System.out.println("acquired"); }
        case "try" -> System.out.println(m.acquire(0, TimeUnit.SECONDS) ? "acquired" : "taken");
        default -> { m.release(); System.out.println("released"); }
      }
    }
    c.close();
  }
  public static void main(String[] args) throws Exception {
    servers = args[0]; if (args.length > 1) { lock(args[1]); return; }
    test("InterProcessMutex", (a, b) -> {
      InterProcessMutex x = new InterProcessMutex(a, "/lock"), y = new InterProcessMutex(b, "/lock");
      x.acquire(); x.acquire(); check(!y.acquire(200, TimeUnit.MILLISECONDS), "held twice"); x.release(); x.release();
      check(y.acquire(10, TimeUnit.SECONDS), "not released"); y.release();
      AtomicInteger in = new AtomicInteger(), n = new AtomicInteger();
      ExecutorService pool = Executors.newFixedThreadPool(8); List<Future<?>> all = new ArrayList<>();
      for (int i = 0; i < 8; i++) { CuratorFramework c = i % 2 == 0 ? a : b; all.add(pool.submit(() -> { InterProcessMutex m = new InterProcessMutex(c, "/lock");
        for (int k = 0; k < 10; k++) { m.acquire(); check(in.incrementAndGet() == 1, "two hold"); n.incrementAndGet(); in.decrementAndGet(); m.release(); } return null; })); }
      for (Future<?> f : all) f.get(60, TimeUnit.SECONDS); pool.shutdown(); check(n.get() == 80, "count"); });
    test("InterProcessReadWriteLock", (a, b) -> {
      InterProcessReadWriteLock x = new InterProcessReadWriteLock(a, "/rw"), y = new InterProcessReadWriteLock(b, "/rw");
      x.readLock().acquire(); check(y.readLock().acquire(10, TimeUnit.SECONDS), "readers"); check(!y.writeLock().acquire(200, TimeUnit.MILLISECONDS), "writer beside reader");
      y.readLock().release(); x.readLock().release(); check(y.writeLock().acquire(10, TimeUnit.SECONDS), "writer"); check(y.readLock().acquire(10, TimeUnit.SECONDS), "downgrade"); });
    test("InterProcessSemaphoreV2", (a, b) -> {
      InterProcessSemaphoreV2 x = new InterProcessSemaphoreV2(a, "/sem", 2), y = new InterProcessSemaphoreV2(b, "/sem", 2);
      Lease l = x.acquire(); Lease m = y.acquire(); check(x.acquire(200, TimeUnit.MILLISECONDS) == null, "third"); x.returnLease(l); check(y.acquire(10, TimeUnit.SECONDS) != null, "returned"); });
    test("InterProcessMultiLock", (a, b) -> {
      InterProcessMultiLock x = new InterProcessMultiLock(a, List.of("/m1", "/m2")); x.acquire(); check(!new InterProcessMutex(b, "/m2").acquire(200, TimeUnit.MILLISECONDS), "m2 free"); x.release(); });
    test("LeaderLatch", (a, b) -> {
      LeaderLatch x = new LeaderLatch(a, "/latch", "x"), y = new LeaderLatch(b, "/latch", "y"); x.start(); check(x.await(10, TimeUnit.SECONDS), "x"); y.start();
      await(() -> y.getParticipants().size() == 2, "participants"); check(y.getLeader().getId().equals("x"), "leader"); x.close(); check(y.await(10, TimeUnit.SECONDS), "y"); y.close(); });
    test("LeaderSelector", (a, b) -> {
      AtomicInteger took = new AtomicInteger(), both = new AtomicInteger(); List<LeaderSelector> all = new ArrayList<>();
      for (CuratorFramework c : List.of(a, b)) { LeaderSelector s = new LeaderSelector(c, "/sel", new LeaderSelectorListenerAdapter() { public void takeLeadership(CuratorFramework cl) throws Exception {
        check(both.incrementAndGet() == 1, "two leaders"); took.incrementAndGet(); Thread.sleep(20); both.decrementAndGet(); } }); s.autoRequeue(); s.start(); all.add(s); }
      await(() -> took.get() > 10, "took"); for (LeaderSelector s : all) s.close(); });
    test("CuratorCache", (a, b) -> {
      a.create().orSetData().creatingParentsIfNeeded().forPath("/tree/x", "1".getBytes());
      CuratorCache cache = CuratorCache.build(b, "/tree"); List<String> log = new CopyOnWriteArrayList<>(); CountDownLatch init = new CountDownLatch(1);
      cache.listenable().addListener(CuratorCacheListener.builder().forCreates(n -> log.add("+" + n.getPath())).forChanges((o, n) -> log.add("*" + n.getPath() + new String(n.getData()))).forDeletes(o -> log.add("-" + o.getPath())).forInitialized(init::countDown).build());
      cache.start(); check(init.await(20, TimeUnit.SECONDS), "initialized"); check(log.contains("+/tree/x"), log.toString());
      for (int i = 0; i < 100; i++) a.create().forPath("/tree/n" + i); a.setData().forPath("/tree/x", "2".getBytes()); a.delete().forPath("/tree/n7");
      await(() -> log.contains("-/tree/n7") && log.contains("*/tree/x2") && log.stream().filter(s -> s.startsWith("+/tree/n")).count() == 100, "events " + log); check(cache.size() == 101, "size " + cache.size()); cache.close(); });
    test("PathChildrenCache", (a, b) -> {
      PathChildrenCache cache = new PathChildrenCache(b, "/pcc", true); cache.start(PathChildrenCache.StartMode.BUILD_INITIAL_CACHE); a.create().creatingParentsIfNeeded().forPath("/pcc/a", "v".getBytes());
      await(() -> cache.getCurrentData().size() == 1, "one"); a.delete().forPath("/pcc/a"); await(() -> cache.getCurrentData().isEmpty(), "none"); cache.close(); });
    test("TreeCache NodeCache", (a, b) -> {
      TreeCache t = new TreeCache(b, "/tc"); t.start(); NodeCache n = new NodeCache(b, "/tc/d/e"); n.start(true); a.create().creatingParentsIfNeeded().forPath("/tc/d/e", "v".getBytes());
      await(() -> t.getCurrentData("/tc/d/e") != null && n.getCurrentData() != null, "seen"); a.setData().forPath("/tc/d/e", "w".getBytes()); await(() -> new String(n.getCurrentData().getData()).equals("w") && new String(t.getCurrentData("/tc/d/e").getData()).equals("w"), "changed"); t.close(); n.close(); });
    test("PersistentWatcher", (a, b) -> {
      List<String> ev = new CopyOnWriteArrayList<>(); PersistentWatcher w = new PersistentWatcher(b, "/pw", true); w.getListenable().addListener(e -> ev.add(e.getType() + e.getPath())); w.start();
      Thread.sleep(500); a.create().creatingParentsIfNeeded().forPath("/pw/a/b"); a.setData().forPath("/pw/a", "x".getBytes()); a.delete().forPath("/pw/a/b");
      await(() -> ev.containsAll(List.of("NodeCreated/pw", "NodeCreated/pw/a", "NodeCreated/pw/a/b", "NodeDataChanged/pw/a", "NodeDeleted/pw/a/b")), "events " + ev); w.close(); });
    test("Barriers", (a, b) -> {
      DistributedBarrier x = new DistributedBarrier(a, "/bar"); x.setBarrier(); Future<Boolean> f = Executors.newSingleThreadExecutor().submit(() -> new DistributedBarrier(b, "/bar").waitOnBarrier(20, TimeUnit.SECONDS)); Thread.sleep(200); check(!f.isDone(), "early"); x.removeBarrier(); check(f.get(), "woken");
      DistributedDoubleBarrier d = new DistributedDoubleBarrier(a, "/dbl", 2), e = new DistributedDoubleBarrier(b, "/dbl", 2); Future<Boolean> g = Executors.newSingleThreadExecutor().submit(() -> d.enter(20, TimeUnit.SECONDS) && d.leave(20, TimeUnit.SECONDS)); check(e.enter(20, TimeUnit.SECONDS) && e.leave(20, TimeUnit.SECONDS) && g.get(), "double"); });
    test("Counters", (a, b) -> {
      DistributedAtomicLong x = new DistributedAtomicLong(a, "/dal", new RetryNTimes(50, 5)); DistributedAtomicLong y = new DistributedAtomicLong(b, "/dal", new RetryNTimes(50, 5));
      int n = 0; for (int i = 0; i < 20; i++) { if (x.increment().succeeded()) n++; if (y.add(2L).succeeded()) n += 2; } check(y.get().postValue() == n, "sum");
      SharedCount s = new SharedCount(a, "/sc", 5), t = new SharedCount(b, "/sc", 5); s.start(); t.start(); s.setCount(9); await(() -> t.getCount() == 9, "shared"); s.close(); t.close(); });
    test("PersistentNode", (a, b) -> {
      PersistentNode p = new PersistentNode(a, CreateMode.EPHEMERAL, false, "/pn", "d".getBytes()); p.start(); check(p.waitForInitialCreate(10, TimeUnit.SECONDS), "created"); b.delete().forPath("/pn"); await(() -> b.checkExists().forPath("/pn") != null, "again"); p.close(); await(() -> b.checkExists().forPath("/pn") == null, "gone");
      GroupMember g = new GroupMember(a, "/gm", "1", "x".getBytes()), h = new GroupMember(b, "/gm", "2", "y".getBytes()); g.start(); h.start(); await(() -> g.getCurrentMembers().size() == 2, "members"); h.close(); await(() -> g.getCurrentMembers().size() == 1, "left"); g.close(); });
    test("container", (a, b) -> { a.create().withMode(CreateMode.CONTAINER).forPath("/cont"); b.create().forPath("/cont/x"); });
    test("Queues", (a, b) -> {
      SimpleDistributedQueue q = new SimpleDistributedQueue(a, "/q"); q.offer("1".getBytes()); q.offer("2".getBytes()); SimpleDistributedQueue r = new SimpleDistributedQueue(b, "/q"); check(new String(r.take()).equals("1") && new String(r.poll()).equals("2") && r.poll() == null, "order"); });
    test("transactions", (a, b) -> {
      a.transaction().forOperations(a.transactionOp().create().forPath("/tx", "a".getBytes()), a.transactionOp().setData().forPath("/tx", "b".getBytes()), a.transactionOp().check().withVersion(1).forPath("/tx"), a.transactionOp().delete().forPath("/tx"));
      try { a.transaction().forOperations(a.transactionOp().create().forPath("/tx2"), a.transactionOp().check().forPath("/none")); check(false, "no error"); } catch (KeeperException.NoNodeException e) { check(e.getResults().size() == 2, "results"); } });
    test("ServiceDiscovery", (a, b) -> {
      ServiceInstance<Void> i = ServiceInstance.<Void>builder().name("s").address("h").port(1).build(); ServiceDiscovery<Void> x = ServiceDiscoveryBuilder.builder(Void.class).client(a).basePath("/disc").thisInstance(i).build(), y = ServiceDiscoveryBuilder.builder(Void.class).client(b).basePath("/disc").build(); x.start(); y.start();
      ServiceProvider<Void> p = y.serviceProviderBuilder().serviceName("s").build(); p.start(); await(() -> p.getInstance() != null && p.getInstance().getAddress().equals("h"), "found"); x.close(); await(() -> p.getInstance() == null, "gone"); p.close(); y.close(); });
    test("withProtection async guaranteed", (a, b) -> {
      String p = a.create().creatingParentContainersIfNeeded().withProtection().withMode(CreateMode.EPHEMERAL_SEQUENTIAL).forPath("/prot/x-"); check(p.contains("_c_"), p); a.delete().guaranteed().deletingChildrenIfNeeded().forPath("/prot");
      CountDownLatch l = new CountDownLatch(100); for (int i = 0; i < 100; i++) a.create().creatingParentsIfNeeded().inBackground((c, e) -> { if (e.getResultCode() == 0) l.countDown(); else System.out.println("result " + e.getResultCode() + " of " + e.getPath()); }).forPath("/bg/n" + i); check(l.await(20, TimeUnit.SECONDS), "background"); });
    if (failed == 0) System.out.println("done");
    System.exit(failed);
  }
}
