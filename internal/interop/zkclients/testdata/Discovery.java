import org.apache.curator.framework.*;
import org.apache.curator.retry.*;
import org.apache.curator.x.discovery.*;
import org.apache.curator.x.discovery.details.JsonInstanceSerializer;
import org.springframework.cloud.zookeeper.discovery.*;
import java.util.*;

/** Registers instances of the service "java", payloads of every shape among them, and reads those of "go" as each type of payload, and those of "shop" as Spring Cloud does. Ends with its standard input. */
public class Discovery {
  public static class Tags { public String zone = "x"; public int weight = 3; public Map<String, String> more = Map.of("a", "b"); }
  static CuratorFramework c;
  static void register(String id, Object payload, ServiceType type, boolean enabled) throws Exception {
    ServiceDiscovery<Object> d = ServiceDiscoveryBuilder.builder(Object.class).client(c).basePath("/services").serializer(new JsonInstanceSerializer<>(Object.class, enabled)).build();
    d.start();
    ServiceInstanceBuilder<Object> i = ServiceInstance.builder().name("java").id(id).address("10.0.0.1").port(80).payload(payload).serviceType(type).enabled(enabled).uriSpec(new UriSpec("{scheme}://{address}:{port}"));
    d.registerService((type == ServiceType.PERMANENT ? i.sslPort(443) : i).build());
  }
  static void read(String id, Class<?> payload) throws Exception {
    String result;
    try {
      ServiceInstance<?> i = new JsonInstanceSerializer<>(payload).deserialize(c.getData().forPath("/services/go/" + id));
      result = i.getName() + " " + i.getId() + " " + i.getAddress() + ":" + i.getPort() + " " + i.getPayload() + " " + i.getServiceType() + " " + i.isEnabled();
    } catch (ClassCastException e) { result = "another payload"; }
    System.out.println(id + " as " + payload.getSimpleName() + ": " + result);
  }
  public static void main(String[] args) throws Exception {
    c = CuratorFrameworkFactory.newClient(args[0], new ExponentialBackoffRetry(100, 5)); c.start();
    register("null", null, ServiceType.DYNAMIC, true); register("text", "blue", ServiceType.DYNAMIC, true); register("number", 7, ServiceType.STATIC, true);
    register("list", new ArrayList<>(List.of("a", "b")), ServiceType.DYNAMIC, true); register("map", new HashMap<>(Map.of("zone", "x")), ServiceType.PERMANENT, true);
    register("object", new Tags(), ServiceType.DYNAMIC, true); register("disabled", null, ServiceType.DYNAMIC, false);
    register("spring", new ZookeeperInstance("shop-1", "shop", new HashMap<>(Map.of("zone", "x"))), ServiceType.DYNAMIC, true);
    for (String id : List.of("plain", "tagged", "typed")) for (Class<?> p : List.of(Object.class, Void.class, Map.class, String.class)) read(id, p);
    for (ServiceInstance<Object> i : ServiceDiscoveryBuilder.builder(Object.class).client(c).basePath("/services").build().queryForInstances("go")) System.out.println("found " + i.getId());
    for (ServiceInstance<ZookeeperInstance> i : ServiceDiscoveryBuilder.builder(ZookeeperInstance.class).client(c).basePath("/services").build().queryForInstances("shop")) {
      ZookeeperServiceInstance s = new ZookeeperServiceInstance("shop", i);
      System.out.println("Spring Cloud finds " + s.getUri() + " " + s.getPort() + " " + s.getMetadata());
    }
    System.out.println("done");
    while (System.in.read() >= 0) {}
    c.close();
  }
}
