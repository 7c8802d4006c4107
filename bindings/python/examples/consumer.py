import thalweg

with thalweg.open_named_reader("queue", "jobs", "positions", "worker") as reader:
    for record in reader:
        print(record.offset, record.value, flush=True)
        reader.store(record.offset + 1)  # a restart resumes here
