package zkclients

import (
	"bufio"
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/interop/harness"
	"github.com/vivarium-go/vivarium/zk"
	"github.com/vivarium-go/vivarium/zk/recipes"
)

// discoveryPOM names Curator's service discovery, and the classes of Spring Cloud that
// read and write its instances.
var discoveryPOM = strings.Replace(curatorPom, "</dependencies>", springDependency("zookeeper-discovery")+springDependency("commons")+"</dependencies>", 1)

func springDependency(name string) string {
	return "<dependency><groupId>org.springframework.cloud</groupId><artifactId>spring-cloud-" + name + "</artifactId><version>5.1.1</version>" +
		"<exclusions><exclusion><groupId>*</groupId><artifactId>*</artifactId></exclusion></exclusions></dependency>\n"
}

// TestDiscovery has Curator's service discovery and recipes.Registry read each other's
// instances.
func TestDiscovery(t *testing.T) {
	if testing.Short() {
		t.Skip("starts a JVM")
	}
	jars := filepath.Join(harness.MavenJars(t, "discovery-5.1.1", discoveryPOM), "*")
	ctx := harness.Context(t)
	tg := harness.StartOurZK(t, 1, false)
	c, err := zk.Connect(ctx, zk.ClientConfig{Servers: tg.Servers})
	require.NoError(t, err)
	defer c.Close()
	r := recipes.NewRegistry(c, "/services")
	for _, in := range []recipes.Instance{
		{ID: "plain", Address: "10.0.0.2", Port: 81, Load: 2},
		{ID: "tagged", Address: "10.0.0.3", Metadata: map[string]string{"zone": "y"}, Disabled: true},
		{ID: "typed", Address: "10.0.0.4", Payload: json.RawMessage(`"green"`)},
	} {
		in.Service = "go"
		_, err := r.Register(ctx, in)
		require.NoError(t, err)
	}
	for _, in := range []recipes.Instance{
		{Service: "shop", ID: "a", Address: "10.0.0.5", Port: 80},
		{Service: "shop", ID: "b", Address: "10.0.0.6"},
		recipes.Instance{Service: "shop", ID: "c", Address: "10.0.0.7", SSLPort: 443, Metadata: map[string]string{"zone": "z"}}.ForSpringCloud(),
	} {
		_, err := r.Register(ctx, in)
		require.NoError(t, err)
	}

	cmd := exec.CommandContext(ctx, "java", "-cp", jars, "testdata/Discovery.java", strings.Join(tg.Servers, ","))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(t, err)
	out, err := cmd.StdoutPipe()
	require.NoError(t, err)
	require.NoError(t, cmd.Start())
	var read []string
	for lines := bufio.NewScanner(out); lines.Scan() && lines.Text() != "done"; {
		read = append(read, lines.Text())
	}
	require.Len(t, read, 18)
	slices.Sort(read[12:15]) // in no order
	slices.Sort(read[15:])
	require.Equal(t, []string{
		"plain as Object: go plain 10.0.0.2:81 null DYNAMIC true",
		"plain as Void: go plain 10.0.0.2:81 null DYNAMIC true",
		"plain as Map: go plain 10.0.0.2:81 null DYNAMIC true",
		"plain as String: go plain 10.0.0.2:81 null DYNAMIC true",
		"tagged as Object: go tagged 10.0.0.3:0 {zone=y} DYNAMIC false",
		"tagged as Void: another payload",
		"tagged as Map: go tagged 10.0.0.3:0 {zone=y} DYNAMIC false",
		"tagged as String: another payload",
		"typed as Object: go typed 10.0.0.4:0 green DYNAMIC true",
		"typed as Void: another payload",
		"typed as Map: another payload",
		"typed as String: go typed 10.0.0.4:0 green DYNAMIC true",
		"found plain", "found tagged", "found typed",
		"Spring Cloud finds http://10.0.0.5:80 80 {}",
		"Spring Cloud finds http://10.0.0.6:0 0 {}",
		"Spring Cloud finds https://10.0.0.7:443 443 {zone=z}",
	}, read)

	all, err := r.Instances(ctx, "java")
	require.NoError(t, err)
	got := map[string]recipes.Instance{}
	for _, in := range all {
		require.Equal(t, "10.0.0.1", in.Address)
		require.Equal(t, 80, in.Port)
		require.Equal(t, in.ID == "disabled", in.Disabled)
		got[in.ID] = in
	}
	require.Len(t, got, 8)
	require.Equal(t, map[string]string{"zone": "x"}, got["spring"].Metadata)
	require.Equal(t, 443, got["map"].SSLPort)
	require.Equal(t, map[string]string{"zone": "x"}, got["map"].Metadata)
	require.Equal(t, map[string]string{"zone": "x", "weight": "3"}, got["object"].Metadata)
	require.JSONEq(t, `"blue"`, string(got["text"].Payload))
	require.JSONEq(t, `7`, string(got["number"].Payload))
	require.Contains(t, string(got["list"].Payload), `["a","b"]`)
	require.Nil(t, got["null"].Payload)
	require.NoError(t, in.Close())
	require.NoError(t, cmd.Wait())
}
