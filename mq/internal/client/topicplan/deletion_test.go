package topicplan

import (
	"testing"

	"github.com/stretchr/testify/require"
)

// alterations takes a deletion's steps on topics that delete finished jobs, and returns the topics that it alters.
func alterations(t *testing.T, p *Plan) (topics []string) {
	for range stepsMax {
		step := p.Next()
		switch step.Op {
		case Done, DeleteGroup:
			return topics
		case Alter:
			topics = append(topics, step.Topic)
		}
		p.Report(step, Result{Settings: Settings{Deletes: true, DeleteFinished: On}, Queues: NoQueue})
	}
	t.Fatal("the plan does not end")
	return nil
}

var vivariumBrokers = Brokers{Vivarium: true}

func TestDeletionTakesATopicOnceThatIsNamedTwice(t *testing.T) {
	q := Queue{Name: "audit", Topics: []string{"orders", "orders.replies"}}
	users := Users{Used: []string{"orders", "orders.replies", "orders.replies"}}
	require.Equal(t, q.Topics, alterations(t, Delete(q, vivariumBrokers, users)))
}

func TestDeletionLeavesATopicToAHiddenQueue(t *testing.T) {
	q := Queue{Name: "mail", Topics: []string{"mail"}}
	require.Empty(t, alterations(t, Delete(q, vivariumBrokers, Users{Used: q.Topics, WithQueues: q.Topics})))
}
