import { AbstractChat, type ChatInit, type ChatState, type UIMessage } from "ai";

/** The class behind `useChat`, with plain state. */
export class Page extends AbstractChat<UIMessage> {
  constructor({ messages = [], ...options }: ChatInit<UIMessage>) {
    const state: ChatState<UIMessage> = {
      status: "ready",
      error: undefined,
      messages: [...messages],
      pushMessage: (message) => void state.messages.push(message),
      popMessage: () => void state.messages.pop(),
      replaceMessage: (index, message) => void (state.messages[index] = message),
      snapshot: (thing) => structuredClone(thing),
    };
    super({ ...options, state });
  }

  setMessages(update: (shown: UIMessage[]) => UIMessage[]) {
    this.messages = update(this.messages);
  }
}
