package dev

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"time"

	"golang.org/x/sync/errgroup"

	"queen/broker/client"
	"queen/internal/adminclient"
	"queen/internal/base/retry"
	"queen/internal/cli"
	"queen/internal/cli/consume"
)

const (
	// demoTime ends a demo that somebody has forgotten. Short windows make many small files.
	demoTime = time.Hour
	// demoTick is the time between two pushes.
	demoTick = 250 * time.Millisecond
	// ticksPerStatus is how long an order keeps its status, on average.
	ticksPerStatus = 40
	// analyticsInterval is the pause of the batch job, during which its lag grows.
	analyticsInterval = 20 * time.Second
)

// The queues of the demo.
const (
	ordersQueue = exampleQueue
	viewsQueue  = "page_views"
	emailsQueue = "emails"
)

// runDemo simulates a shop on the broker at url, for demoTime or until ctx ends. Customers view
// pages and place orders. One consumer group reads the orders, and pushes an email for each shipped
// order. Another group reads the page views in batches.
func runDemo(ctx context.Context, url string) error {
	c, err := adminclient.New(cli.ClientOptions(nil, url, ""))
	if err != nil {
		return err
	}

	demo, cancel := context.WithTimeout(ctx, demoTime)
	defer cancel()
	if err := createQueues(demo, c); err != nil {
		return err
	}

	group, groupCtx := errgroup.WithContext(demo)
	group.Go(func() error { return produce(groupCtx, c) })
	group.Go(func() error { return sendEmails(groupCtx, c) })
	group.Go(func() error { return readViews(groupCtx, c) })
	if err := group.Wait(); demo.Err() == nil {
		return err
	}
	return nil
}

// createQueues creates the queues with typed columns. A queue that exists is left as it is, because
// the user may have changed its columns.
func createQueues(ctx context.Context, c *adminclient.Client) error {
	for _, q := range []struct{ name, columns string }{
		{name: ordersQueue, columns: "order:long customer:string status:string total:double"},
		{name: viewsQueue, columns: "customer:string path:string device:string load_ms:long"},
		{name: emailsQueue, columns: "recipient:string subject:string"},
	} {
		existing, err := c.Queue(ctx, q.name)
		if existing == nil && err == nil {
			var columns []map[string]string
			for column := range strings.FieldsSeq(q.columns) {
				name, kind, _ := strings.Cut(column, ":")
				columns = append(columns, map[string]string{"name": name, "type": kind})
			}
			_, err = c.Configure(ctx, q.name, map[string]any{"columns": columns})
		}
		if err != nil {
			return fmt.Errorf("create queue %q: %w", q.name, err)
		}
	}
	return nil
}

// item is one record of a push.
type item struct {
	Queue     string
	Partition string
	Payload   any
}

func push(ctx context.Context, c *adminclient.Client, items []item) error {
	queues := map[string][]client.Item{}
	for _, it := range items {
		payload, _ := json.Marshal(it.Payload) // the demo's events always encode
		queues[it.Queue] = append(queues[it.Queue], client.Item{Partition: it.Partition, Payload: payload})
	}

	for queue, batch := range queues {
		if _, err := c.Push(ctx, queue, batch...); err != nil {
			return err
		}
	}
	return nil
}

type order struct {
	Order    int         `json:"order"`
	Customer string      `json:"customer"`
	Status   string      `json:"status"` // new, then paid and shipped, or cancelled
	Total    json.Number `json:"total"`
	Products []string    `json:"products"`
}

type pageView struct {
	Customer string `json:"customer"`
	Path     string `json:"path"`
	Device   string `json:"device"`
	LoadMs   int    `json:"load_ms"`
}

type email struct {
	Recipient string `json:"recipient"`
	Subject   string `json:"subject"`
}

type product struct {
	name  string
	cents int
}

// shop makes up what the customers do.
type shop struct {
	random    *rand.Rand
	customers []string
	products  []product
	lastOrder int
	open      []order // neither shipped nor cancelled
}

func newShop() *shop {
	return &shop{
		random:    rand.New(rand.NewPCG(1, 1)),
		customers: strings.Fields("ada ben chen dana emre farah gus hana ivan jo kofi lena"),
		products: []product{
			{name: "coffee", cents: 1250}, {name: "filters", cents: 425}, {name: "grinder", cents: 8900},
			{name: "kettle", cents: 4200}, {name: "mug", cents: 1750}, {name: "scale", cents: 2999},
		},
		// Start anywhere, so that the numbers are unlikely to repeat those of an earlier demo.
		lastOrder: 1_000_000 + rand.N(8_000_000),
	}
}

func produce(ctx context.Context, c *adminclient.Client) error {
	s := newShop()
	for {
		if err := push(ctx, c, s.step()); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, demoTick); err != nil {
			return err
		}
	}
}

// step returns the events of one tick.
func (s *shop) step() (items []item) {
	for range 1 + s.random.IntN(8) {
		productPage := "/products/" + pick(s.random, s.products).name
		view := pageView{
			Customer: pick(s.random, s.customers),
			Path:     pick(s.random, []string{"/", "/cart", "/products", productPage}),
			Device:   pick(s.random, []string{"phone", "phone", "laptop", "tablet"}),
			LoadMs:   40 + int(s.random.ExpFloat64()*120),
		}
		items = append(items, item{Queue: viewsQueue, Partition: view.Customer, Payload: view})
	}

	record := func(o order) {
		items = append(items, item{Queue: ordersQueue, Partition: o.Customer, Payload: o})
	}
	for i := range s.open {
		if s.random.IntN(ticksPerStatus) == 0 {
			s.advance(&s.open[i])
			record(s.open[i])
		}
	}
	s.open = slices.DeleteFunc(s.open, func(o order) bool { return o.Status == "shipped" || o.Status == "cancelled" })

	if s.random.IntN(2) == 0 {
		o := s.newOrder()
		s.open = append(s.open, o)
		record(o)
	}
	return items
}

func (s *shop) newOrder() order {
	s.lastOrder++
	o := order{Order: s.lastOrder, Customer: pick(s.random, s.customers), Status: "new"}
	cents := 0
	for range 1 + s.random.IntN(3) {
		p := pick(s.random, s.products)
		o.Products = append(o.Products, p.name)
		cents += p.cents
	}
	o.Total = json.Number(fmt.Sprintf("%d.%02d", cents/100, cents%100))
	return o
}

func (s *shop) advance(o *order) {
	switch {
	case o.Status == "paid":
		o.Status = "shipped"
	case s.random.IntN(10) == 0:
		o.Status = "cancelled"
	default:
		o.Status = "paid"
	}
}

// sendEmails consumes the orders, and pushes an email for each one that has been shipped.
func sendEmails(ctx context.Context, c *adminclient.Client) error {
	options := consume.Options{Queue: ordersQueue, Group: "mailer", Follow: true}
	return consume.Run(ctx, c, options, func(records []consume.Record) error {
		var items []item
		for _, r := range records {
			// The user may push anything to this queue.
			var o order
			if json.Unmarshal(r.Payload, &o) != nil || o.Status != "shipped" {
				continue
			}

			message := email{
				Recipient: o.Customer + "@example.com",
				Subject:   fmt.Sprintf("Your order %d is on its way", o.Order),
			}
			items = append(items, item{Queue: emailsQueue, Partition: r.Partition, Payload: message})
		}
		return push(ctx, c, items)
	})
}

// readViews consumes the page views as a batch job would, so that the console has a lag to show.
func readViews(ctx context.Context, c *adminclient.Client) error {
	options := consume.Options{Queue: viewsQueue, Group: "analytics"}
	discard := func([]consume.Record) error { return nil }
	for {
		if err := consume.Run(ctx, c, options, discard); err != nil {
			return err
		}
		if err := retry.Sleep(ctx, analyticsInterval); err != nil {
			return err
		}
	}
}

func pick[T any](random *rand.Rand, choices []T) T { return choices[random.IntN(len(choices))] }
