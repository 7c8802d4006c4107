// Administration, producing, and consuming without a group.
package main

import (
    "fmt"
    "os"
    "time"

    "github.com/Shopify/sarama"
    "github.com/xdg-go/scram"
)

type driver struct {
    brokers []string
    member  *member
}

// scramClient adapts xdg-go/scram: Sarama leaves the SCRAM exchange to its user.
type scramClient struct {
    *scram.ClientConversation
    hash scram.HashGeneratorFcn
}

func (s *scramClient) Begin(user, password, authorizationID string) error {
    client, err := s.hash.NewClient(user, password, authorizationID)
    if err == nil {
        s.ClientConversation = client.NewConversation()
    }
    return err
}

// newConfig has Sarama's defaults, the newest Kafka version that it knows, and the suite's login.
func newConfig() *sarama.Config {
    config := sarama.NewConfig()
    config.Version = sarama.MaxVersion
    if mechanism := os.Getenv("CERTIFY_MECHANISM"); mechanism != "" {
        hash := scram.SHA256
        if mechanism == sarama.SASLTypeSCRAMSHA512 {
            hash = scram.SHA512
        }
        login := &config.Net.SASL
        login.Enable, login.Mechanism = true, sarama.SASLMechanism(mechanism)
        login.User, login.Password = os.Getenv("CERTIFY_USER"), os.Getenv("CERTIFY_PASSWORD")
        login.SCRAMClientGeneratorFunc = func() sarama.SCRAMClient { return &scramClient{hash: hash} }
    }
    return config
}

func (d *driver) run(c command) (done interface{}, err error) {
    switch c.Do {
    case "produce":
        return d.produce(c)
    case "consume":
        return d.consume(c)
    case "init":
        return nil, unsupported("it has no transactional producer")
    case "join_consumer_protocol":
        return nil, unsupported("it has no call for that")
    case "join":
        d.member, err = join(d.brokers, c)
        return nil, err
    case "poll":
        return d.member.poll(c), nil
    case "assigned":
        return d.member.assigned(), nil
    case "commit":
        return nil, d.member.commit(d.brokers)
    case "leave":
        return nil, d.member.leave()
    }
    admin, err := sarama.NewClusterAdmin(d.brokers, newConfig())
    if err != nil {
        return nil, err
    }
    defer admin.Close()
    return d.administer(admin, c)
}

func (d *driver) administer(admin sarama.ClusterAdmin, c command) (interface{}, error) {
    switch c.Do {
    case "create":
        detail := sarama.TopicDetail{NumPartitions: c.Partitions, ReplicationFactor: -1}
        detail.ConfigEntries = c.Config
        return nil, admin.CreateTopic(c.Topic, &detail, false)
    case "delete":
        return nil, admin.DeleteTopic(c.Topic)
    case "grow":
        return nil, admin.CreatePartitions(c.Topic, c.Partitions, nil, false)
    case "alter":
        return nil, admin.AlterConfig(sarama.TopicResource, c.Topic, c.Config, false)
    case "config":
        resource := sarama.ConfigResource{Type: sarama.TopicResource, Name: c.Topic}
        entries, err := admin.DescribeConfig(resource)
        config := object{}
        for _, entry := range entries {
            config[entry.Name] = entry.Value
        }
        return config, err
    case "topics":
        topics, err := admin.ListTopics()
        names := []string{}
        for name := range topics {
            names = append(names, name)
        }
        return names, err
    case "trim":
        if err := admin.DeleteRecords(c.Topic, map[int32]int64{0: c.Offset}); err != nil {
            return nil, err
        }
        return d.offset(c.Topic, 0, sarama.OffsetOldest)
    }
    return nil, fmt.Errorf("%s: unknown command", c.Do)
}

func (d *driver) offset(topic string, partition int32, at int64) (int64, error) {
    client, err := sarama.NewClient(d.brokers, newConfig())
    if err != nil {
        return 0, err
    }
    defer client.Close()
    return client.GetOffset(topic, partition, at)
}

func producerConfig(c command) *sarama.Config {
    config := newConfig()
    acks := map[string]sarama.RequiredAcks{
        "0": sarama.NoResponse, "1": sarama.WaitForLocal, "all": sarama.WaitForAll}
    codecs := map[string]sarama.CompressionCodec{
        "none": sarama.CompressionNone, "gzip": sarama.CompressionGZIP,
        "snappy": sarama.CompressionSnappy, "lz4": sarama.CompressionLZ4}
    config.Producer.Compression = codecs[c.Compression]
    if c.Acks != "" {
        config.Producer.RequiredAcks = acks[c.Acks]
    }
    if _, isLarge := c.Records[0].Value.(object); isLarge { // the default is just too small for 1 MB
        config.Producer.MaxMessageBytes = 2_000_000
    }
    // The suite chooses the partitions, and checks the offsets.
    config.Producer.Partitioner = sarama.NewManualPartitioner
    config.Producer.Return.Successes = true
    if c.Idempotent { // Sarama refuses idempotence with more open requests
        config.Producer.Idempotent, config.Net.MaxOpenRequests = true, 1
    }
    return config
}

func (d *driver) produce(c command) (interface{}, error) {
    if c.Compression == "zstd" {
        return nil, unsupported("it sends Produce 3, and Kafka takes zstd from Produce 7 on")
    }
    producer, err := sarama.NewAsyncProducer(d.brokers, producerConfig(c))
    if err != nil {
        return nil, err
    }
    defer producer.Close()
    go func() {
        for _, record := range c.Records {
            message := sarama.ProducerMessage{Topic: c.Topic, Partition: record.Partition,
                Key: filled(record.Key), Value: filled(record.Value)}
            if record.Time != 0 {
                message.Timestamp = time.UnixMilli(record.Time)
            }
            for _, pair := range record.Headers {
                header := sarama.RecordHeader{Key: []byte(pair[0]), Value: []byte(pair[1])}
                message.Headers = append(message.Headers, header)
            }
            producer.Input() <- &message
        }
    }()
    offsets := []int64{}
    for range c.Records {
        select {
        case message := <-producer.Successes():
            offsets = append(offsets, message.Offset)
        case failure := <-producer.Errors():
            err = failure
        }
    }
    return offsets, err
}

func (d *driver) consume(c command) (done interface{}, err error) {
    offset := sarama.OffsetOldest
    switch start := c.Start.(type) {
    case float64:
        offset = int64(start)
    case object:
        if offset, err = d.offset(c.Topic, c.Partition, int64(start["time"].(float64))); err != nil {
            return nil, err
        }
    }
    config := newConfig()
    if c.Isolation == "read_committed" {
        config.Consumer.IsolationLevel = sarama.ReadCommitted
    }
    consumer, err := sarama.NewConsumer(d.brokers, config)
    if err != nil {
        return nil, err
    }
    defer consumer.Close()
    partition, err := consumer.ConsumePartition(c.Topic, c.Partition, offset)
    if err != nil {
        return nil, err
    }
    defer partition.Close()
    records := take(partition.Messages(), c.Count, c.Seconds)
    if c.Linger > 0 {
        records = append(records, take(partition.Messages(), 1, c.Linger)...)
    }
    return records, nil
}

// take returns count records, or those that arrived in time.
func take(messages <-chan *sarama.ConsumerMessage, count int, seconds float64) []object {
    records, timeout := []object{}, time.After(time.Duration(seconds*float64(time.Second)))
    for len(records) < count {
        select {
        case message, open := <-messages:
            if !open {
                return records
            }
            records = append(records, found(message))
        case <-timeout:
            return records
        }
    }
    return records
}
