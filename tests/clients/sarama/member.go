// A member of a consumer group.
package main

import (
    "context"
    "errors"
    "log"
    "sort"
    "sync"
    "time"

    "github.com/Shopify/sarama"
)

type member struct {
    name, topic string
    group       sarama.ConsumerGroup
    stop        context.CancelFunc
    inbox       chan *sarama.ConsumerMessage
    // The offset after the last polled record, by partition.
    next map[int32]int64

    lock    sync.Mutex
    session sarama.ConsumerGroupSession // nil during a rebalance
}

func join(brokers []string, c command) (*member, error) {
    if c.Instance != "" {
        return nil, unsupported("it has no static members")
    }
    if c.Pattern {
        return nil, unsupported("it subscribes by name only")
    }
    config := newConfig()
    if c.Start != "latest" {
        config.Consumer.Offsets.Initial = sarama.OffsetOldest
    }
    group, err := sarama.NewConsumerGroup(brokers, c.Group, config)
    if err != nil {
        return nil, err
    }
    running, stop := context.WithCancel(context.Background())
    m := &member{name: c.Group, topic: c.Topic, group: group, stop: stop,
        inbox: make(chan *sarama.ConsumerMessage), next: map[int32]int64{}}
    go func() {
        // Consume returns at every rebalance.
        for running.Err() == nil {
            if err := group.Consume(running, []string{c.Topic}, m); err != nil {
                log.Print(err)
                time.Sleep(100 * time.Millisecond)
            }
        }
    }()
    return m, nil
}

func (m *member) Setup(session sarama.ConsumerGroupSession) error {
    m.lock.Lock()
    defer m.lock.Unlock()
    m.session = session
    return nil
}

func (m *member) Cleanup(sarama.ConsumerGroupSession) error { return m.Setup(nil) }

func (m *member) ConsumeClaim(session sarama.ConsumerGroupSession, claim sarama.ConsumerGroupClaim) error {
    for message := range claim.Messages() {
        select {
        case m.inbox <- message:
        case <-session.Context().Done():
            return nil
        }
    }
    return nil
}

func (m *member) current() sarama.ConsumerGroupSession {
    m.lock.Lock()
    defer m.lock.Unlock()
    return m.session
}

func (m *member) poll(c command) []object {
    records := take(m.inbox, c.Count, c.Seconds)
    for _, record := range records {
        m.next[record["partition"].(int32)] = record["offset"].(int64) + 1
    }
    return records
}

func (m *member) assigned() []int32 {
    time.Sleep(100 * time.Millisecond)
    share := []int32{}
    if session := m.current(); session != nil {
        share = append(share, session.Claims()[m.topic]...)
    }
    sort.Slice(share, func(a, b int) bool { return share[a] < share[b] })
    return share
}

// commit marks the polled records and waits until the broker has their offsets: Sarama commits on a timer.
func (m *member) commit(brokers []string) error {
    session := m.current()
    if session == nil {
        return errors.New("the group is rebalancing")
    }
    admin, err := sarama.NewClusterAdmin(brokers, newConfig())
    if err != nil {
        return err
    }
    defer admin.Close()
    deadline := time.Now().Add(240 * time.Second)
    for partition, offset := range m.next {
        session.MarkOffset(m.topic, partition, offset, "")
        for {
            committed, err := admin.ListConsumerGroupOffsets(m.name, map[string][]int32{m.topic: {partition}})
            if err != nil {
                return err
            }
            if committed.GetBlock(m.topic, partition).Offset == offset {
                break
            }
            if time.Now().After(deadline) {
                return errors.New("the offset was not committed in time")
            }
            time.Sleep(100 * time.Millisecond)
        }
    }
    return nil
}

func (m *member) leave() error {
    m.stop()
    return m.group.Close()
}
