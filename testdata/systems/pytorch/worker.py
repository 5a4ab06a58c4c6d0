"""One of the two workers of a torchrun job. Fails unless they find each other."""

import torch
import torch.distributed as distributed

distributed.init_process_group("gloo")
total = torch.tensor(distributed.get_rank() + 1)
distributed.all_reduce(total)
assert total.item() == 3
distributed.destroy_process_group()
