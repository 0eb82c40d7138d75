package console

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strings"

	"github.com/vivarium-go/vivarium/mq/internal/contract/queueadmin"
	"github.com/vivarium-go/vivarium/mq/internal/gateway/exchange/topology"
	"github.com/vivarium-go/vivarium/zk"
)

// The AMQP view lists connections, queues, exchanges and bindings. The gateways for AMQP and STOMP store those as
// znodes below a root that has the gateways' name. The console reads the znodes directly, so that it links no gateway,
// and asks the brokers only for the message counts.
//
// An ordinary queue keeps its messages in a topic. An exclusive queue has no topic: it lives in one gateway's memory,
// where the brokers cannot count it.

const (
	// amqpZnodesMax bounds the znodes that one poll reads of each kind.
	amqpZnodesMax = 20_000
	// argumentRunesMax bounds the text of a declaration's arguments.
	argumentRunesMax = 300
)

// amqpPlace locates an exchange, a queue or a binding. Root is the gateways' Config.Name.
type amqpPlace struct {
	Root        string `json:"root"`
	VirtualHost string `json:"vhost"`
}

type amqpConnection struct {
	Root string `json:"root"`
	topology.Client
}

type amqpExchange struct {
	amqpPlace
	Name      string   `json:"name"`
	Type      string   `json:"type"`
	Features  []string `json:"features,omitempty"`
	Arguments string   `json:"arguments,omitempty"`
}

type amqpQueue struct {
	amqpPlace
	Name      string   `json:"name"`
	Topic     string   `json:"topic,omitempty"` // also the name of the mq.Queue; empty for an exclusive queue
	Features  []string `json:"features,omitempty"`
	Arguments string   `json:"arguments,omitempty"`
	// A count is -1 if it is unknown, as it is for an exclusive queue.
	Consumers      int   `json:"consumers"`
	Ready          int64 `json:"ready"`
	Unacknowledged int64 `json:"unacknowledged"`
}

type amqpBinding struct {
	amqpPlace
	Source      string `json:"source"`
	Destination string `json:"destination"`
	ToExchange  bool   `json:"toExchange,omitempty"`
	Key         string `json:"key"`
	Arguments   string `json:"arguments,omitempty"`
}

// amqpList has the first listMax items that pass the filter, and the number of all items that pass it.
type amqpList[T any] struct {
	Items []T `json:"items,omitempty"`
	Count int `json:"count"`
}

// addIfMatching adds an item if one of its texts contains filter, which is in lower case.
func (l *amqpList[T]) addIfMatching(item T, filter string, texts ...string) {
	if !slices.ContainsFunc(texts, func(text string) bool { return strings.Contains(strings.ToLower(text), filter) }) {
		return
	}
	l.Count++
	if len(l.Items) < listMax {
		l.Items = append(l.Items, item)
	}
}

type amqpPage struct {
	Roots       []string                 `json:"roots,omitempty"` // under which gateways have run
	Connections amqpList[amqpConnection] `json:"connections"`
	Queues      amqpList[amqpQueue]      `json:"queues"`
	Exchanges   amqpList[amqpExchange]   `json:"exchanges"`
	Bindings    amqpList[amqpBinding]    `json:"bindings"`
	Problems    []string                 `json:"problems,omitempty"`
}

func (be *backend) amqpPage(ctx context.Context, query url.Values) (any, error) {
	client, err := be.zookeeper.get(ctx)
	if err != nil {
		return nil, err
	}
	var page amqpPage
	err = page.read(ctx, client, strings.ToLower(query.Get("filter")))
	if client.Err() != nil { // the client has ended, so the next request must connect anew
		be.zookeeper.discard()
		return nil, client.Err()
	}
	if err != nil {
		return nil, err
	}

	if err := be.countAMQPQueues(ctx, page.Queues.Items); err != nil {
		page.Problems = append(page.Problems, "The messages cannot be counted: "+errorText(explainCountError(err)))
	}
	return page, nil
}

func (p *amqpPage) read(ctx context.Context, client *zk.Client, filter string) error {
	roots, err := amqpRoots(ctx, client)
	if err != nil {
		return err
	}
	for _, root := range roots {
		switch znodes, err := p.readRoot(ctx, client, root); {
		case errors.Is(err, zk.ErrNoAuth):
			p.Problems = append(p.Problems, fmt.Sprintf("The ACL of /%s does not let the console read it: it needs the gateways' login at ZooKeeper.", root))
		case err != nil:
			return err
		default:
			p.Roots = append(p.Roots, root)
			p.addRoot(root, znodes, filter)
		}
	}
	return nil
}

// amqpRoots finds the gateways' roots: the children of "/" that have znodes for exchanges and for bindings. It always
// tries the default name, since an ACL may forbid listing "/".
func amqpRoots(ctx context.Context, client *zk.Client) (roots []string, _ error) {
	names, _, err := client.Children(ctx, "/")
	if err != nil && !errors.Is(err, zk.ErrNoAuth) {
		return nil, err
	}

	slices.Sort(names)
	names = append(firstN(names, listMax), "amqp")
	slices.Sort(names)
	names = slices.Compact(names)

	var reads []zk.Op
	for _, name := range names {
		reads = append(reads, zk.GetOp("/"+name+"/"+topology.ExchangesDir), zk.GetOp("/"+name+"/"+topology.BindingsDir))
	}

	results, err := client.MultiRead(ctx, reads...)
	if err != nil {
		return nil, err
	}

	for i, name := range names {
		exchanges, bindings := results[2*i], results[2*i+1]
		if !errors.Is(exchanges.Err, zk.ErrNoNode) && !errors.Is(bindings.Err, zk.ErrNoNode) {
			roots = append(roots, name)
		}
	}
	return roots, nil
}

// readRoot returns the znodes that the page shows. A znode that has just gone, or is not a gateway's, decodes as empty.
func (p *amqpPage) readRoot(ctx context.Context, client *zk.Client, root string) (znodes []topology.Znode, _ error) {
	for _, dir := range []string{topology.ConnectionsDir, topology.ExchangesDir, topology.QueuesDir, topology.ConsumersDir, topology.BindingsDir} {
		parent := "/" + root + "/" + dir
		hasNewerFormat := false
		children, _, err := client.Children(ctx, parent)
		if err != nil && !errors.Is(err, zk.ErrNoNode) {
			return nil, err
		}
		slices.Sort(children)
		if len(children) > amqpZnodesMax {
			p.Problems = append(p.Problems, fmt.Sprintf("The console reads only %d of the %d znodes in %s.", amqpZnodesMax, len(children), parent))
		}
		results, err := getChildren(ctx, client, parent, firstN(children, amqpZnodesMax))
		if err != nil {
			return nil, err
		}
		for _, result := range results {
			z, err := topology.Decode(result.Data)
			znodes = append(znodes, z)
			hasNewerFormat = hasNewerFormat || errors.Is(err, topology.ErrFormat)
		}
		if hasNewerFormat {
			p.Problems = append(p.Problems, fmt.Sprintf("A later release has written znodes in %s, which this console leaves out.", parent))
		}
	}
	return znodes, nil
}

// addRoot adds what the znodes of one root describe, and the built-in exchanges of the virtual hosts in use.
func (p *amqpPage) addRoot(root string, znodes []topology.Znode, filter string) {
	hosts := map[string]bool{"/": true}
	exists := map[string]bool{}   // the ids of exchanges and ready queues; a binding is shown only if both its ends exist
	consumers := map[string]int{} // by queue id
	var exchanges []*topology.Exchange
	for _, z := range znodes {
		switch {
		case z.Client != nil:
			c := z.Client
			hosts[c.VirtualHost] = true
			p.Connections.addIfMatching(amqpConnection{root, *c}, filter, c.VirtualHost, c.Name, c.User, c.Address, c.Gateway, c.Protocol)
		case z.Exchange != nil:
			hosts[z.Exchange.VirtualHost] = true
			exchanges = append(exchanges, z.Exchange)
		case z.Queue != nil && z.Queue.State == topology.Ready: // neither being created nor being deleted
			hosts[z.Queue.VirtualHost] = true
			exists[z.Queue.ID] = true
		case z.Consumer != nil:
			consumers[z.Consumer.QueueID]++
		}
	}

	for _, host := range slices.Sorted(maps.Keys(hosts)) {
		for _, name := range topology.BuiltinNames {
			exchanges = append(exchanges, topology.Builtin(host, name))
		}
	}

	for _, e := range exchanges {
		exists[e.ID] = true
		p.Exchanges.addIfMatching(newAMQPExchange(root, e), filter, e.VirtualHost, e.Name)
	}

	for _, z := range znodes {
		if q := z.Queue; q != nil && exists[q.ID] {
			p.Queues.addIfMatching(newAMQPQueue(root, q, consumers[q.ID]), filter, q.VirtualHost, q.Name, q.Topic)
		} else if b := z.Binding; b != nil && exists[b.SourceID] && exists[b.DestinationID] {
			row := amqpBinding{amqpPlace{root, b.VirtualHost}, b.Source, b.Destination, b.ToExchange, b.Key, argumentText(b.Arguments)}
			p.Bindings.addIfMatching(row, filter, b.VirtualHost, b.Source, b.Destination, b.Key)
		}
	}
}

func newAMQPExchange(root string, e *topology.Exchange) amqpExchange {
	row := amqpExchange{
		amqpPlace: amqpPlace{root, e.VirtualHost}, Name: e.Name, Type: e.Type,
		Features: amqpFeatures(e.Durable, e.AutoDelete), Arguments: argumentText(e.Arguments),
	}
	if e.Internal {
		row.Features = append(row.Features, "internal")
	}
	return row
}

// newAMQPQueue returns a queue's row without the message counts, which countAMQPQueues fills in.
func newAMQPQueue(root string, q *topology.Queue, consumers int) amqpQueue {
	const uncounted = -1
	row := amqpQueue{
		amqpPlace: amqpPlace{root, q.VirtualHost}, Name: q.Name, Topic: q.Topic,
		Features: amqpFeatures(q.Durable, q.AutoDelete), Arguments: argumentText(q.Arguments),
		Consumers: consumers, Ready: uncounted, Unacknowledged: uncounted,
	}
	if q.Topic == "" {
		row.Features = append(row.Features, "exclusive")
		row.Consumers = uncounted
	}
	return row
}

// amqpFeatures names the flags that exchanges and queues have in common.
func amqpFeatures(durable, autoDelete bool) (names []string) {
	if durable {
		names = append(names, "durable")
	}
	if autoDelete {
		names = append(names, "auto-delete")
	}
	return names
}

func argumentText(a topology.Arguments) string {
	if a.IsZero() {
		return ""
	}
	text := []rune(a.String())
	if len(text) > argumentRunesMax {
		text = append(text[:argumentRunesMax], '…')
	}
	return string(text)
}

// countAMQPQueues asks the brokers for the counts of the queues that have topics.
func (be *backend) countAMQPQueues(ctx context.Context, queues []amqpQueue) error {
	var asked []queueadmin.Queue
	byTopic := map[string]*amqpQueue{}
	for i, q := range queues {
		if q.Topic != "" {
			asked = append(asked, queueadmin.Queue{Name: queueadmin.Name(q.Topic)})
			byTopic[q.Topic] = &queues[i]
		}
	}

	if len(asked) == 0 || !be.cfg.hasKafka() {
		return nil
	}
	_, cluster, err := be.queueCluster(ctx)
	if err != nil {
		return err
	}

	infos, err := cluster.Count(ctx, asked...)
	for _, info := range infos {
		q := byTopic[info.Name]
		if info.Error != nil {
			err = cmp.Or[error](err, info.Error)
		} else if q != nil && info.Exists {
			q.Ready = info.Ready
			q.Unacknowledged = info.Locked
		}
	}
	return err
}
