//go:build integration

package ordinary_test

import (
	"context"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/vivarium-go/vivarium/internal/testtools/testwait"
	"github.com/vivarium-go/vivarium/mq"
)

const documentCount = 20

// documents is a service's database. It has each document's edits that no run has read yet.
type documents struct {
	mu     sync.Mutex
	random *rand.Rand
	unread [documentCount][]unit
	runs   int
}

func (s *documents) edit(u unit) (document byte) {
	s.mu.Lock()
	defer s.mu.Unlock()
	document = byte(s.random.IntN(documentCount))
	s.unread[document] = append(s.unread[document], u)
	return document
}

func (s *documents) read(document byte) (edits []unit) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.runs++
	edits = s.unread[document]
	s.unread[document] = nil
	return edits
}

// About 600 edits each send a job with Coalesce, which reindexes the document in 20 s. An edit is done when a run that
// began after it has ended. Without Coalesce, the nine handlers would fall more than a quarter of an hour behind.
func editedDocuments() load {
	store := &documents{random: rand.New(rand.NewPCG(2, 2))}
	cfg := mq.JobQueue("index")
	cfg.Concurrency = 3
	return load{
		name:     "edited documents",
		warnings: warningCounts{"Shutdown waits for unfinished work": len(hosts)},
		serve: func(d *day, p *process) func(unit) error {
			jobs := must(p.client.NewQueue(cfg))(d)
			d.run(func() error {
				return jobs.Receive(d.Context(), func(_ context.Context, job *mq.Message) error {
					edits := store.read(job.Key[0])
					testwait.Sleep(20 * time.Second)
					for _, u := range edits {
						d.done(u)
					}
					return nil
				})
			})
			return func(u unit) error {
				return jobs.Send(d.Context(), &mq.Message{Key: []byte{store.edit(u)}, Coalesce: true})
			}
		},
		offer: func(d *day) { d.offerSteadily(2, 5*time.Minute, jobBytes) },
		check: func(d *day) {
			require.NoError(d, d.running()[0].client.WaitIdle(d.Context()))
			store.mu.Lock()
			defer store.mu.Unlock()
			d.Logf("%d runs", store.runs)
			require.Less(d, store.runs, 200)
		},
	}
}
