"""Plays one scene through a Python client: `python clients.py NAME BASE_URL KEY MODEL`. Prints the three replies as JSON.

The client streams a first message, continues that chat with a tool call, and asks a question in a new chat.
"""

import asyncio
import json
import os
import sys
from functools import partial

FACT, ROLL, QUESTION = "My sister is called Liv.", "Roll a die.", "What is my sister called?"
SCHEMA = {"type": "object", "properties": {"sides": {"type": "integer"}}, "required": ["sides"]}


def roll(sides: int) -> str:
    """Roll a die."""
    return str(sides - 2)


def user(content):
    return {"role": "user", "content": content}


def openai_chat(base, key, model):
    from openai import OpenAI

    completions = OpenAI(base_url=f"{base}/v1", api_key=key).chat.completions
    with completions.stream(model=model, messages=[user(FACT)]) as stream:
        first = "".join(event.delta for event in stream if event.type == "content.delta")
    messages = [user(FACT), {"role": "assistant", "content": first}, user(ROLL)]
    ask = partial(completions.create, model=model, tools=[{"type": "function", "function": {"name": "roll", "parameters": SCHEMA}}])
    messages.append(ask(messages=messages).choices[0].message)
    (call,) = messages[-1].tool_calls
    messages.append({"role": "tool", "tool_call_id": call.id, "content": roll(**json.loads(call.function.arguments))})
    return first, ask(messages=messages).choices[0].message.content, ask(messages=[user(QUESTION)]).choices[0].message.content


def openai_responses(base, key, model):
    from openai import OpenAI

    responses = OpenAI(base_url=f"{base}/v1", api_key=key).responses
    with responses.stream(model=model, input=FACT) as stream:
        first = "".join(event.delta for event in stream if event.type == "response.output_text.delta")
        previous = stream.get_final_response()
    ask = partial(responses.create, model=model, tools=[{"type": "function", "name": "roll", "parameters": SCHEMA}])
    called = ask(input=ROLL, previous_response_id=previous.id)
    call = called.output[-1]
    result = {"type": "function_call_output", "call_id": call.call_id, "output": roll(**json.loads(call.arguments))}
    return first, ask(input=[result], previous_response_id=called.id).output_text, ask(input=QUESTION).output_text


def openai_agents(base, key, model):
    os.environ |= {"OPENAI_BASE_URL": f"{base}/v1", "OPENAI_API_KEY": key}
    from agents import Agent, Runner, function_tool

    agent = Agent(name="Mira", instructions="Be kind.", model=f"openai/{model}", tools=[function_tool(roll)])

    async def play():
        streamed = Runner.run_streamed(agent, FACT)
        events = [event.data async for event in streamed.stream_events() if event.type == "raw_response_event"]
        first = "".join(event.delta for event in events if event.type == "response.output_text.delta")
        rolled = await Runner.run(agent, [*streamed.to_input_list(), user(ROLL)])
        return first, rolled.final_output, (await Runner.run(agent, QUESTION)).final_output

    return asyncio.run(play())


def anthropic(base, key, model):
    from anthropic import Anthropic

    client = Anthropic(base_url=base, api_key=key)
    options = {"model": model, "max_tokens": 500, "tools": [{"name": "roll", "input_schema": SCHEMA}]}
    with client.messages.stream(messages=[user(FACT)], **options) as stream:
        first = "".join(stream.text_stream)
        messages = [user(FACT), {"role": "assistant", "content": stream.get_final_message().content}, user(ROLL)]
    with client.messages.stream(messages=messages, **options) as stream:
        called = stream.get_final_message()
    call = called.content[-1]
    result = {"type": "tool_result", "tool_use_id": call.id, "content": roll(**call.input)}
    rolled = client.messages.create(messages=[*messages, {"role": "assistant", "content": called.content}, user([result])], **options)
    return first, rolled.content[0].text, client.beta.messages.create(messages=[user(QUESTION)], **options).content[0].text


def langchain(provider, path, base, key, model, **options):
    from langchain.agents import create_agent
    from langchain.chat_models import init_chat_model

    chat = init_chat_model(f"{provider}:{model}", base_url=base + path, api_key=key, **options)
    first, *chunks = chat.stream(FACT)
    for chunk in chunks:
        first += chunk
    rolled = create_agent(chat, [roll]).invoke({"messages": [user(FACT), first, user(ROLL)]})
    return first.text, rolled["messages"][-1].text, chat.invoke(QUESTION).text


CLIENTS = {
    "openai-chat": openai_chat,
    "openai": openai_responses,
    "agents": openai_agents,
    "anthropic": anthropic,
    "langchain-openai": partial(langchain, "openai", "/v1"),
    "langchain-responses": partial(langchain, "openai", "/v1", use_responses_api=True),
    "langchain-anthropic": partial(langchain, "anthropic", ""),
}

if __name__ == "__main__":
    print(json.dumps(CLIENTS[sys.argv[1]](*sys.argv[2:])))
